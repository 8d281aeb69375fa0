//! `watch`: prints changes as they happen, or runs a command for each, until Ctrl-C.

mod backlog;
mod command;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use d_engine_net::{ClientError, KvChange, Reason, Watch, Watched, Watcher};
use serde_json::{Value, json};

use super::read_key;
use super::records::record_json;
use crate::common::client::ClientArguments;
use crate::common::failure::Failure;
use crate::common::input::{Spelling, spelled};
use crate::common::output::{Format, print, print_bytes, print_error, set_bytes};
use crate::common::signals::until_interrupted;
use crate::common::streams;
use crate::common::text::shown;

/// Between two attempts to reach a node.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  d-engine watch --prefix user/
  d-engine watch --prefix config/ -- ./reload.sh       # runs the script for each change

The command runs once per change, sequentially and in order. Changes are queued locally, so a slow command does not miss any. The
command receives the new value on standard input, which is empty if the key was deleted. Its environment contains:
  D_ENGINE_WATCH_TYPE       put or delete
  D_ENGINE_WATCH_KEY        the key
  D_ENGINE_WATCH_VALUE      the new value, unless it is too long for an environment variable
  D_ENGINE_WATCH_PREV       the previous value, with --prev
  D_ENGINE_WATCH_REVISION   the revision of the change
A key or value that contains a NUL byte is hex-encoded, and the name of its variable gets the suffix _HEX.")]
pub(crate) struct WatchArguments {
    /// Key to watch; all keys by default
    key: Option<OsString>,
    /// Watches every key that starts with KEY
    #[arg(long, requires = "key")]
    prefix: bool,
    /// Revision to start from, which must not have been compacted. By default, the watch starts with the next change
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Includes the previous value in each change
    #[arg(long)]
    prev: bool,
    /// Exits after this many changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Exits when the command fails; by default a failure is reported and the watch continues
    #[arg(long, requires = "command")]
    until_failure: bool,
    #[command(flatten)]
    spelling: Spelling,
    #[command(flatten)]
    client: ClientArguments,
    /// Command to run for each change, with its arguments. If no command is given, the changes are printed
    #[arg(last = true)]
    command: Vec<OsString>,
}

pub(crate) async fn watch(arguments: WatchArguments) -> Result<(), Failure> {
    if !arguments.command.is_empty() {
        return command::run_for_each(arguments).await;
    }
    let (timeout, limit) = (arguments.client.timeout, arguments.limit);
    let Some(timeout) = timeout else { return until_interrupted(follow(arguments)).await };
    match tokio::time::timeout(timeout, until_interrupted(follow(arguments))).await {
        Ok(ended) => ended,
        Err(_) => timed_out(timeout, limit),
    }
}

/// The time is over, with fewer changes than the limit.
fn timed_out(timeout: Duration, limit: Option<u64>) -> Result<(), Failure> {
    let Some(limit) = limit else { return Ok(()) };
    let received = if limit == 1 { "no changes".to_owned() } else { format!("fewer than {limit} changes") };
    let why = format!("received {received} within {} s", timeout.as_secs_f64());
    Err(Failure::new(why).next("d-engine watch with a longer --timeout or without one"))
}

/// Begins the watch; also gives the command that begins it again.
async fn begin(arguments: &WatchArguments) -> Result<(Watcher, String), Failure> {
    let WatchArguments { key, prefix, from, prev, spelling, client, .. } = arguments;
    // An empty key cannot exist: a watch of it would never print anything.
    let read = |key: OsString| if *prefix { spelling.bytes(key) } else { read_key(*spelling, key) };
    let key = key.clone().map(read).transpose()?;
    let spelled = key.as_ref().map_or_else(String::new, |key| format!(" {}", spelled(&[("", key)], false)));
    let again = format!("d-engine watch{spelled}{}", if *prefix { " --prefix" } else { "" });
    let watch = match key {
        None => Watch::all(),
        Some(key) if *prefix => Watch::prefix(key),
        Some(key) => Watch::key(key),
    };
    let watch = watch.since(from.unwrap_or(0));
    let watch = if *prev { watch.prev() } else { watch };
    let watcher = client.connect()?.watch(watch).await.map_err(|error| failed(&error, &again))?;
    if client.output == Format::Table {
        let first = from.unwrap_or(watcher.revision() + 1);
        print_error(format_args!("watching from revision {first}; press Ctrl-C to stop"));
    }
    Ok((watcher, again))
}

async fn follow(arguments: WatchArguments) -> Result<(), Failure> {
    let (mut watcher, again) = begin(&arguments).await?;
    let mut left = arguments.limit.unwrap_or(u64::MAX);
    let mut printed = None;
    // Changes that cannot be printed are not waited for.
    while left > 0 && streams::is_open() {
        let (revision, changes) = next(&mut watcher, &mut printed, &again).await?;
        for change in changes.iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
            show(revision, change, arguments.client.output);
            left -= 1;
        }
    }
    Ok(())
}

/// The next changes, all of one revision. Tries again while no node can be reached, and says so once: `printed` is what it has said.
/// Cancel safe.
async fn next(
    watcher: &mut Watcher,
    printed: &mut Option<ClientError>,
    again: &str,
) -> Result<(u64, Vec<KvChange>), Failure> {
    loop {
        match watcher.next().await {
            Ok(Watched::Changes { revision, changes, .. }) => {
                *printed = None;
                return Ok((revision, changes));
            }
            Ok(_) => continue,
            Err(error @ ClientError::Rejected { .. }) => return Err(failed(&error, again)),
            Err(error) if printed.as_ref() == Some(&error) => {}
            Err(error) => {
                print_error(format_args!("{error}. The watch will resume when a node is reachable"));
                *printed = Some(error);
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// `again` is the command without the revision.
fn failed(error: &ClientError, again: &str) -> Failure {
    match error {
        ClientError::Rejected { why: Reason::Compacted { first_revision } } => {
            Failure::new(error).next(format_args!("{again} --from {first_revision}"))
        }
        error => Failure::of_request(error, "d-engine status"),
    }
}

fn show(revision: u64, change: &KvChange, format: Format) {
    let (name, record, prev) = match change {
        KvChange::Put { record, prev } => ("put", Some(record), prev),
        KvChange::Delete { prev, .. } => ("delete", None, prev),
        _ => return,
    };
    let key = change.key();
    match format {
        Format::Json => {
            let mut json: Value = json!({ "event": name, "revision": revision });
            set_bytes(&mut json, "key", key);
            for (name, record) in [("record", record), ("prev", prev.as_ref())] {
                if let Some(record) = record {
                    json[name] = record_json(record, false);
                }
            }
            print(json);
        }
        Format::Plain => {
            let value = record.map_or(&b""[..], |record| &record.value);
            print_bytes(&[format!("{name}\t{revision}\t").as_bytes(), key, b"\t", value, b"\n"].concat());
        }
        Format::Table => {
            let value = record.map(|record| format!(" = {}", shown(&record.value))).unwrap_or_default();
            let before = prev.as_ref().map(|prev| format!("  (previous: {})", shown(&prev.value))).unwrap_or_default();
            print(format_args!("{revision:>8}  {name:<6}  {}{value}{before}", shown(key)));
        }
    }
}
