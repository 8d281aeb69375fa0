//! Runs a command for each change, one after the other.

use std::ffi::OsString;
use std::io;
use std::process::{ExitStatus, Stdio};

use bytes::Bytes;
use d_engine_net::KvChange;
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::backlog::{Backlog, Change};
use super::{WatchArguments, begin, next, timed_out};
use crate::common::child::{Child, Signals, asks_to_end, exit_code, name_of, not_started, variable_value};
use crate::common::failure::Failure;
use crate::common::output::print_error;
use crate::common::text::shown;

/// Changes are received while the command runs, so that no node has to keep them for a slow one.
pub(super) async fn run_for_each(arguments: WatchArguments) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let (mut watcher, again) = tokio::select! {
        begun = begin(&arguments) => begun?,
        _ = signals.end() => return Ok(()),
    };
    let WatchArguments { limit, until_failure, client, command, .. } = arguments;
    let ends_at = client.timeout.map(|timeout| Instant::now() + timeout);
    let go_on = |revision| {
        let next = client.with_endpoints(from(&again, revision, &command));
        print_error(format_args!("some changes were not processed; to resume, run: {next}"));
    };
    let (mut backlog, mut printed) = (Backlog::default(), None);
    let (mut left, mut is_over, mut is_stopped) = (limit.unwrap_or(u64::MAX), false, false);
    let (mut running, mut broken): (Option<Run>, Option<Failure>) = (None, None);
    loop {
        if running.is_none() {
            match backlog.pop().map_err(|error| Failure::new(format!("cannot read queued changes: {error}")))? {
                Some((revision, _)) if is_stopped => {
                    go_on(revision);
                    return Ok(());
                }
                Some(change) => running = Some(Run::start(&command, change, &again)?),
                None if left == 0 || is_stopped => return Ok(()),
                None if broken.is_some() => return broken.map_or(Ok(()), Err),
                None if is_over => return client.timeout.map_or(Ok(()), |timeout| timed_out(timeout, limit)),
                None => {}
            }
        }
        let may_come = left > 0 && !is_over && !is_stopped && broken.is_none() && backlog.has_room();
        tokio::select! {
            ended = Run::ended(&mut running) => {
                let (change, status) = ended?;
                let (revision, failure) = (change.0, failure(&command, &change, status));
                match failure {
                    Some(_) if is_stopped => {
                        go_on(revision);
                        return Ok(());
                    }
                    Some(why) if until_failure => return Err(Failure::new(why).next(from(&again, revision, &command))),
                    Some(why) => print_error(why),
                    None => {}
                }
            }
            changes = next(&mut watcher, &mut printed, &again), if may_come => match changes {
                Ok((revision, changes)) => {
                    for change in changes.into_iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
                        backlog.push((revision, change));
                        left -= 1;
                    }
                }
                // What has come before is done first.
                Err(failure) => broken = Some(failure),
            },
            signal = signals.next() => {
                if let Some(run) = &mut running {
                    run.child.pass_on(signal);
                }
                is_stopped |= asks_to_end(signal);
            }
            () = sleep_until(ends_at.unwrap_or_else(Instant::now)), if ends_at.is_some() && !is_over => is_over = true,
        }
    }
}

/// The command that goes on with this revision.
fn from(again: &str, revision: u64, command: &[OsString]) -> String {
    format!("{again} --from {revision} -- {}{}", name_of(command), if command.len() > 1 { " …" } else { "" })
}

fn failure(command: &[OsString], (revision, change): &Change, status: ExitStatus) -> Option<String> {
    let what = if matches!(change, KvChange::Delete { .. }) { "delete" } else { "put" };
    let key = shown(change.key());
    let (program, code) = (name_of(command), exit_code(status));
    (code != 0).then(|| {
        format!(
            "{program} failed with exit code {code} while processing revision {revision} ({what} \
        {key})"
        )
    })
}

/// The command at work on a change.
struct Run {
    child: Child,
    change: Change,
    /// Writes the value to its standard input.
    feeder: JoinHandle<()>,
}

impl Run {
    fn start(command: &[OsString], change: Change, again: &str) -> Result<Self, Failure> {
        let (value, mut variables) = described(&change);
        let started = loop {
            match Child::start(command, &variables, Stdio::piped()) {
                // The limit is that of the system. Standard input has the value in any case.
                Err(error) if error.kind() == io::ErrorKind::ArgumentListTooLong && !variables.is_empty() => {
                    variables.sort_by_key(|(_, value)| value.len());
                    variables.pop();
                }
                started => break started,
            }
        };
        let mut child = started.map_err(|error| {
            let failure = not_started(command, &error);
            failure.next(from(again, change.0, command))
        })?;
        let input = child.input();
        let feeder = tokio::spawn(async move {
            if let Some(mut input) = input {
                // Many commands do not read it.
                let _ = input.write_all(&value).await;
            }
        });
        Ok(Self { child, change, feeder })
    }

    /// Returns once the command has ended, and never without one. Cancel safe.
    async fn ended(running: &mut Option<Self>) -> Result<(Change, ExitStatus), Failure> {
        let Some(run) = running else { return std::future::pending().await };
        let status = run.child.ended().await;
        // What it has started may keep its input open without reading it.
        run.feeder.abort();
        let status = status.map_err(|error| Failure::new(format!("cannot wait for the command: {error}")))?;
        running
            .take()
            .map_or_else(|| Err(Failure::new("the command is no longer running")), |run| Ok((run.change, status)))
    }
}

/// The new value, and what the command's environment says.
fn described((revision, change): &Change) -> (Bytes, Vec<(String, OsString)>) {
    let (what, value, prev) = match change {
        KvChange::Put { record, prev } => ("put", Some(&record.value), prev),
        KvChange::Delete { prev, .. } => ("delete", None, prev),
        _ => ("unknown", None, &None),
    };
    let mut variables = vec![
        ("D_ENGINE_WATCH_TYPE".to_owned(), what.into()),
        ("D_ENGINE_WATCH_REVISION".to_owned(), revision.to_string().into()),
        variable("KEY", change.key()),
    ];
    variables.extend(value.map(|value| variable("VALUE", value)));
    variables.extend(prev.as_ref().map(|prev| variable("PREV", &prev.value)));
    (value.cloned().unwrap_or_default(), variables)
}

/// Bytes as they are, or as digits if one of them is zero.
fn variable(name: &str, bytes: &[u8]) -> (String, OsString) {
    if bytes.contains(&0) {
        return (format!("D_ENGINE_WATCH_{name}_HEX"), hex::encode(bytes).into());
    }
    (format!("D_ENGINE_WATCH_{name}"), variable_value(bytes))
}
