//! `app`: operates a typed application without its code.

mod json;
mod listing;

use bytes::Bytes;
use clap::{Args, Subcommand};
use d_engine::command::{AppEdit, AppSubmission, KvAnswer, KvQuery};
use d_engine_net::{Client, NoteLevel, ReadMode};
use percent_encoding::percent_decode_str;

use crate::cluster::status::observe;
use crate::common::client::ClientArguments;
use crate::common::failure::{Failure, OrFail as _};
use crate::common::input::read_text;
use crate::common::output::{Format, print};
use crate::common::text::readable;

const STATUS: &str = "d-engine app status";
const TIMERS: &str = "d-engine app timers";

#[derive(Debug, Subcommand)]
pub(crate) enum App {
    /// Shows the application's name, versions, migration, parked timers and problems
    Status(ClientArguments),
    /// Prints the rows of a table, one JSON object per line
    ///
    /// Keys are percent-encoded, and integers in them are big-endian. Values that JSON cannot express are shown as {"$bytes": "HEX"},
    /// {"$map": [[KEY, VALUE]]}, {"$float": "NaN"}, {"$ext": [TYPE, "HEX"]} or {"$raw": "HEX"}. The other commands accept these forms.
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are JSON")]
    Rows {
        /// Name of the table
        #[arg(value_parser = table_name)]
        table: String,
        #[command(flatten)]
        listing: Listing,
    },
    /// Prints the parked timers and then the waiting ones, one JSON object per line
    Timers(Listing),
    /// Runs a command and prints its output; exits with 3 if the application returns an error
    Call {
        /// Idempotency key: for 24 hours by default, further calls with it return the first result
        #[arg(long, value_name = "KEY")]
        once: Option<String>,
        #[command(flatten)]
        request: Request,
    },
    /// Runs a linearizable query and prints its result
    Query(Request),
    /// Activates the version that all members run and starts its migration; this cannot be undone
    ///
    /// It also admits the commands again that are refused because they crashed a leader or timed out.
    Upgrade(ClientArguments),
    /// Inserts or replaces a row, and prints its previous value; the value's type is not checked
    SetRow {
        #[command(flatten)]
        row: Row,
        #[command(flatten)]
        request: Request,
    },
    /// Deletes a row, and prints its previous value
    DeleteRow {
        #[command(flatten)]
        row: Row,
        #[command(flatten)]
        client: ClientArguments,
    },
    /// Removes a waiting or parked timer
    CancelTimer(Timer),
    /// Fires a parked timer again
    RetryTimer {
        /// Name of the timer
        #[arg(required_unless_present = "all")]
        name: Option<String>,
        /// Fires all parked timers again
        #[arg(long, conflicts_with = "name")]
        all: bool,
        #[command(flatten)]
        client: ClientArguments,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Listing {
    /// Maximum number of lines
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    #[command(flatten)]
    client: ClientArguments,
}

#[derive(Debug, Args)]
pub(crate) struct Request {
    /// The value, such as '{"Push": {"payload": "a"}}'; - reads standard input
    #[arg(value_name = "JSON", allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    client: ClientArguments,
}

#[derive(Debug, Args)]
pub(crate) struct Row {
    /// Name of the table
    #[arg(value_parser = table_name)]
    table: String,
    /// The key, as `app rows` prints it
    key: String,
}

#[derive(Debug, Args)]
pub(crate) struct Timer {
    /// Name of the timer
    name: String,
    #[command(flatten)]
    client: ClientArguments,
}

pub(crate) async fn app(command: App) -> Result<(), Failure> {
    match command {
        App::Status(client) => status(&client).await,
        App::Rows { table, listing } => Target::of(&listing.client).await?.print_rows(&table, listing.limit).await,
        App::Timers(listing) => Target::of(&listing.client).await?.print_timers(listing.limit).await,
        App::Call { once, request } => {
            let mut call = AppSubmission::new(request.encoded()?);
            call.key = once.map(Bytes::from);
            let Target { client, name, .. } = Target::of(&request.client).await?;
            let result = client.app_submit(&name, call).await.or_check(STATUS)?.result;
            let refused = |error: Bytes| {
                Failure::no_match(format!("the application returned an error: {}", json::line(&json::decode(&error))))
                    .next("d-engine app rows TABLE")
            };
            result.map(|output| print(json::line(&json::decode(&output)))).map_err(refused)
        }
        App::Query(request) => {
            let (query, Target { client, name, .. }) = (request.encoded()?, Target::of(&request.client).await?);
            let response = client.app_query(&name, query, ReadMode::Linearizable).await.or_check(STATUS)?;
            print(json::line(&json::decode(&response.answer)));
            Ok(())
        }
        App::Upgrade(client) => {
            let Target { client, name, format } = Target::of(&client).await?;
            let version = client.app_upgrade(&name).await.or_check(STATUS)?;
            let people =
                format!("version {version} of {name} is active; `{STATUS}` shows whether a migration is still running");
            format.print(people, version, serde_json::json!({ "name": name, "version": version }));
            Ok(())
        }
        App::SetRow { row, request } => {
            let edit = AppEdit::SetRow { key: row.location(), value: request.encoded()? };
            Target::of(&request.client).await?.edit(edit, "row", "set", &row.listing()).await
        }
        App::DeleteRow { row, client } => {
            Target::of(&client)
                .await?
                .edit(AppEdit::DeleteRow { key: row.location() }, "row", "deleted", &row.listing())
                .await
        }
        App::CancelTimer(Timer { name, client }) => {
            Target::of(&client).await?.edit(AppEdit::CancelTimer { name }, "timer", "cancelled", TIMERS).await
        }
        App::RetryTimer { name: None, client, .. } => Target::of(&client).await?.retry_timers().await,
        App::RetryTimer { name: Some(name), client, .. } => {
            Target::of(&client).await?.edit(AppEdit::RetryTimer { name }, "parked timer", "made due", TIMERS).await
        }
    }
}

async fn status(client: &ClientArguments) -> Result<(), Failure> {
    let view = observe(client).await?.look(client.timeout()).await;
    let (app, notes) = (view.app().ok_or_else(no_application)?, view.app_notes());
    let lines: Vec<_> = notes.iter().map(|note| readable(note.text.as_bytes())).collect();
    let mut fields = view.to_json()["application"].take();
    fields["problems"] = notes.iter().filter(|note| note.level != NoteLevel::Info).map(|note| &*note.text).collect();
    client.output.print(
        lines.join("\n"),
        format_args!("{}\t{}\t{}", app.name, app.active_version, app.parked_timers),
        fields,
    );
    match notes.iter().any(|note| note.level == NoteLevel::Problem) {
        true => Err(Failure::new("the application needs an operator").next("d-engine doctor")),
        false => Ok(()),
    }
}

/// The application that the cluster runs.
struct Target {
    client: Client,
    name: String,
    format: Format,
}

impl Target {
    async fn of(arguments: &ClientArguments) -> Result<Self, Failure> {
        let client = arguments.connect()?;
        let reply = client.read(KvQuery::AppRunning.encode(), ReadMode::Local).await.or_check("d-engine status")?;
        match KvAnswer::decode_bytes(reply.response) {
            Ok(KvAnswer::AppRunning { name, version: 1.. }) => Ok(Self { client, name, format: arguments.output }),
            _ => Err(no_application()),
        }
    }

    /// `listing` is the command that shows the `subject`.
    async fn edit(&self, edit: AppEdit, subject: &str, done: &str, listing: &str) -> Result<(), Failure> {
        let previous = self.client.app_edit(&self.name, edit).await.or_check(listing)?;
        let previous =
            previous.ok_or_else(|| Failure::no_match(format!("there is no such {subject}")).next(listing))?;
        let previous = (!previous.is_empty()).then(|| json::decode(&previous));
        let plain = previous.as_ref().map(json::line).unwrap_or_default();
        let before = if previous.is_some() { "; its previous value: " } else { "" };
        self.format.print(
            format_args!("the {subject} was {done}{before}{plain}"),
            &plain,
            serde_json::json!({ "previous": previous }),
        );
        Ok(())
    }
}

impl Request {
    fn encoded(&self) -> Result<Bytes, Failure> {
        let text = if self.value == "-" { &read_text(None, "the JSON value")?.1 } else { &self.value };
        json::encode(text).map_err(|why| Failure::usage(why).next("d-engine help app call"))
    }
}

impl Row {
    fn location(&self) -> Bytes {
        self.table.bytes().chain([b'/']).chain(percent_decode_str(&self.key)).collect()
    }

    fn listing(&self) -> String {
        format!("d-engine app rows {}", self.table)
    }
}

fn table_name(name: &str) -> Result<String, &'static str> {
    let is_valid = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    is_valid.then(|| name.to_owned()).ok_or("a table's name consists of ASCII letters, digits, _ and -")
}

fn no_application() -> Failure {
    Failure::new("the nodes run no application").next("d-engine status")
}
