//! `history`: shows or sets which past revisions can be read, and for how long.

use std::time::Duration;

use clap::{Args, Subcommand};
use d_engine_net::History as Kept;
use serde_json::json;

use crate::common::client::ClientArguments;
use crate::common::failure::{Failure, OrFail as _};
use crate::common::input::ttl;

/// What to try when a change of the history is refused.
const SHOW: &str = "d-engine history show";

#[derive(Debug, Subcommand)]
pub(crate) enum History {
    /// Shows which revisions can be read
    Show(ClientArguments),
    /// Starts keeping past revisions, for use by `get --revision`, `range --revision` and `watch --from`
    On {
        /// Retention time in seconds; by default revisions are kept until `compact` discards them
        #[arg(long, value_name = "SECONDS", value_parser = ttl)]
        keep: Option<Duration>,
        #[command(flatten)]
        client: ClientArguments,
    },
    /// Turns history off and discards all past revisions
    Off(ClientArguments),
}

/// Discards the history before a revision; that revision remains readable
#[derive(Debug, Args)]
pub(crate) struct Compact {
    /// Oldest revision to keep
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    revision: u64,
    #[command(flatten)]
    client: ClientArguments,
}

pub(crate) async fn history(command: History) -> Result<(), Failure> {
    let (kept, client) = match command {
        History::Show(client) => (client.connect()?.history().await, client),
        History::On { keep, client } => (client.connect()?.keep_history(Some(keep.unwrap_or_default())).await, client),
        History::Off(client) => (client.connect()?.keep_history(None).await, client),
    };
    print(&kept.or_check("d-engine status")?, &client);
    Ok(())
}

pub(crate) async fn compact(Compact { revision, client }: Compact) -> Result<(), Failure> {
    print(&client.connect()?.compact(revision).await.or_check(SHOW)?, &client);
    Ok(())
}

fn print(kept: &Kept, client: &ClientArguments) {
    let Kept { keep, first_revision, index, revision, .. } = *kept;
    let until = match keep {
        Some(Duration::ZERO) => "until they are compacted".to_owned(),
        Some(keep) => format!("for {} s, up to the size limit", keep.as_secs_f64()),
        None => String::new(),
    };
    let people = match first_revision {
        Some(first) if first < revision => {
            format!("revisions {first} to {revision} are readable; revisions are kept {until}")
        }
        Some(_) => format!("history is on from revision {revision}; revisions are kept {until}"),
        None => format!("history is off; the store is at revision {revision}"),
    };
    let json = json!({
        "keep_ms": keep.map(|keep| u64::try_from(keep.as_millis()).unwrap_or(u64::MAX)),
        "first_revision": first_revision,
        "revision": revision,
        "index": index,
    });
    client.output.print(people, first_revision.unwrap_or(0), json);
}
