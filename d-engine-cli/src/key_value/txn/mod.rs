//! `txn`: executes a transaction written in a small text syntax.

mod parse;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use clap::Args;
use d_engine::command::KvRecord;
use d_engine_net::{KvOpResult, TxnResponse};
use serde_json::{Value, json};

use super::records::{print_plain, record_json, records_json};
use crate::common::client::ClientArguments;
use crate::common::failure::{Failure, OrFail as _};
use crate::common::input::read_text;
use crate::common::output::{Format, print};
use crate::common::text::{counted, shown};

const FORM: &str = r#"A transaction has up to three sections, in this order. A # starts a comment, except inside a word.

  if                              # all comparisons must be true; without this section, `then` always runs
    value  alice = "10"           # also != < >; always false if the key does not exist
    version alice > 0             # also create, mod (revisions) and lease; 0 if the key does not exist
    exists bob
    absent lock
  then
    put alice 7                   # options: lease ID, ttl SECONDS or keep-lease; prev prints the previous record
    put bob 3 prev
    delete tmp                    # or: delete prefix tmp/, delete range a b; option: prev
  else
    get alice                     # or: range prefix user/, range a b; option: limit N

Keys and values are bare words or quoted strings. Text in 'single quotes' is literal. Text in "double quotes" supports the escapes
\n \t \r \\ \" and \xNN.

  d-engine txn transfer.txt
  printf 'if\n absent lock\nthen\n put lock me\nelse\n get lock\n' | d-engine txn"#;

#[derive(Debug, Args)]
#[command(after_help = FORM)]
pub(crate) struct TxnArguments {
    /// File that contains the transaction, or - for standard input (the default)
    file: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArguments,
}

pub(crate) async fn txn(arguments: TxnArguments) -> Result<(), Failure> {
    let TxnArguments { file, client } = arguments;
    let file = file.filter(|file| file != Path::new("-"));
    let (name, text) = read(file.as_deref())?;
    let txn =
        parse::parse(&text).map_err(|error| Failure::usage(error.shown(&name, &text)).next("d-engine help txn"))?;
    let decided = client.connect()?.txn(txn).await.or_check("d-engine range")?;
    match client.output {
        Format::Json => print(object(&decided)),
        Format::Plain => decided.results.iter().for_each(print_result),
        Format::Table => {
            let what = if decided.succeeded { "then" } else { "else" };
            print(format_args!("ran `{what}`, revision {}", decided.revision));
            decided.results.iter().for_each(print_for_people);
        }
    }
    if decided.succeeded {
        return Ok(());
    }
    let why = "a comparison was false, so the `else` branch ran";
    Err(Failure::no_match(why).next("d-engine range"))
}

fn read(file: Option<&Path>) -> Result<(String, String), Failure> {
    if file.is_none() && std::io::stdin().is_terminal() {
        return Err(Failure::usage("no transaction was given").next("d-engine help txn"));
    }
    read_text(file, "the transaction").map_err(|failure| failure.next("d-engine help txn"))
}

fn object(decided: &TxnResponse) -> Value {
    let result = |result: &KvOpResult| match result {
        KvOpResult::Put { lease, prev } => {
            let mut put = json!({ "lease": lease });
            if let Some(prev) = prev {
                put["prev"] = record_json(prev, false);
            }
            json!({ "put": put })
        }
        KvOpResult::Deleted { deleted, prev } => {
            json!({ "delete": { "deleted": deleted, "prev": records_json(prev, false) } })
        }
        KvOpResult::Range { records, more } => {
            json!({ "range": { "records": records_json(records, false), "more": more } })
        }
        KvOpResult::Count { count } => json!({ "count": count }),
        _ => Value::Null,
    };
    json!({
        "succeeded": decided.succeeded,
        "results": decided.results.iter().map(result).collect::<Value>(),
        "revision": decided.revision,
        "index": decided.index,
    })
}

/// One line for each record, and for each number.
fn print_result(result: &KvOpResult) {
    match result {
        KvOpResult::Put { prev, .. } => print_plain(prev.as_slice(), false),
        KvOpResult::Deleted { deleted, prev } if prev.is_empty() => print(deleted),
        KvOpResult::Deleted { prev, .. } => print_plain(prev, false),
        KvOpResult::Range { records, .. } => print_plain(records, false),
        KvOpResult::Count { count } => print(count),
        _ => {}
    }
}

fn print_for_people(result: &KvOpResult) {
    let print_record = |what: &str, record: &KvRecord| {
        print(format_args!("  {what}{} = {}", shown(&record.key), shown(&record.value)));
    };
    match result {
        KvOpResult::Put { lease, prev } => {
            print(if *lease == 0 { "put".to_owned() } else { format!("put, lease {lease}") });
            prev.iter().for_each(|record| print_record("previous: ", record));
        }
        KvOpResult::Deleted { deleted, prev } => {
            print(format_args!("deleted {}", counted(*deleted, "key")));
            prev.iter().for_each(|record| print_record("previous: ", record));
        }
        KvOpResult::Range { records, more } => {
            print(format_args!(
                "found {}{}",
                counted(records.len() as u64, "key"),
                if *more { ", more available" } else { "" }
            ));
            records.iter().for_each(|record| print_record("", record));
        }
        KvOpResult::Count { count } => print(format_args!("counted {}", counted(*count, "key"))),
        _ => {}
    }
}
