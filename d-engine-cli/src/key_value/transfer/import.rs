//! `import`: writes the keys of a file from `export`, Consul or etcdctl.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{IsTerminal as _, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use d_engine::command::{KvCommand, MAX_KEY_LEN};
use d_engine_net::{Client, ClientError, ClientOptions, Put, Reason, Txn};
use indicatif::ProgressBar;
use serde_json::json;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinSet;

use super::format::{Conversion, Pair, read};
use super::notes::Notes;
use crate::common::client::ClientArguments;
use crate::common::failure::{Exit, Failure, OrFail as _};
use crate::common::input::{Spelling, input_as_file, open_file, quoted};
use crate::common::output::{Format, print_error, progress_bar};
use crate::common::text::{counted, shown};

/// The maximum number of keys in a transaction, which is the store's default limit.
const KEYS_MAX: usize = 128;
/// The maximum size of a transaction with several keys. A node accepts this size whatever its `limits.max_value_bytes` is.
const BYTES_MAX: usize = MAX_KEY_LEN;
/// An upper bound of what the encoding of a put adds to its key and value.
const PUT_OVERHEAD_LEN: usize = 32;
/// The maximum number of transactions in flight.
const IN_FLIGHT_MAX: usize = 16;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  d-engine import all.jsonl
  consul kv export config/ | d-engine import --strip-prefix config/ --prefix app/ -
  etcdctl get '' --prefix -w json | d-engine import -

The input is the output of `d-engine export`, `consul kv export` or `etcdctl get -w json`. The whole file is validated before the
first key is written. Anything that cannot be stored, such as Consul's flags, is reported in a note.

Each transaction writes up to 128 keys, so a larger import is not atomic: other clients can see partial results. Keys that are not
in the file are left unchanged, and imported keys have no lease. The import is idempotent: if it is interrupted, run it again.")]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Import {
    #[cfg(feature = "etcd")]
    #[command(subcommand)]
    store: Option<super::etcd::Store>,
    /// File to import, or - for standard input (the default)
    file: Option<PathBuf>,
    /// Adds this prefix to every key
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Removes this prefix from every key; all keys must start with it
    #[arg(long, value_name = "PREFIX")]
    strip_prefix: Option<OsString>,
    #[command(flatten)]
    conversion: Conversion,
    #[command(flatten)]
    spelling: Spelling,
    #[command(flatten)]
    client: ClientArguments,
}

/// How keys are changed.
#[derive(Debug, Clone, Default)]
struct Move {
    from: Bytes,
    to: Bytes,
    conversion: Conversion,
}

impl Move {
    fn moved(&self, key: &Bytes, namespace: Option<&str>) -> Result<Bytes, String> {
        let rest = key.strip_prefix(&self.from[..]).ok_or_else(|| {
            format!("the key {} does not start with {} (--strip-prefix)", shown(key), shown(&self.from))
        })?;
        let (namespace, slash) = namespace.map_or(("", ""), |namespace| (namespace, "/"));
        let key = Bytes::from([&self.to[..], namespace.as_bytes(), slash.as_bytes(), rest].concat());
        let command = KvCommand::Delete { key: key.clone() };
        command.check(usize::MAX).map(|()| key).map_err(|error| error.to_string())
    }
}

pub(crate) async fn import(arguments: Import) -> Result<(), Failure> {
    #[cfg(feature = "etcd")]
    if let Some(store) = arguments.store {
        return super::etcd::import(store).await;
    }
    let Import { file, prefix, strip_prefix, conversion, spelling, client, .. } = arguments;
    let bytes = |prefix: Option<OsString>| prefix.map(|prefix| spelling.bytes(prefix)).transpose();
    let how =
        Move { from: bytes(strip_prefix)?.unwrap_or_default(), to: bytes(prefix)?.unwrap_or_default(), conversion };
    let (name, file) = open(file.as_deref())?;
    let connection = client.connect_with(ClientOptions::default())?;
    let Checked { file, keys, largest, notes } = checked(name.clone(), file, how.clone()).await?;
    if let Some(largest) = largest {
        check_size(&connection, largest).await?;
    }
    let bar = progress_bar(keys, "{bar:40} {human_pos}/{human_len} keys  {per_sec}").filter(|_| keys > 10_000);
    let (sender, batches) = channel(1);
    let reader = tokio::task::spawn_blocking(move || read_batches(&name, &file, &how, sender));
    let imported = write(&connection, batches, bar.as_ref()).await;
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
    let (transactions, revision) = imported?;
    let read = reader.await.unwrap_or_else(|error| Err(format!("cannot read the file: {error}")));
    read.map_err(|why| Failure { exit: Exit::Unknown, ..Failure::new(format!("{why}. The import is incomplete")) })?;
    // A session that stays open is evicted one day.
    let _ = connection.close_session().await;
    let notes = notes.sentences();
    let json = json!({ "keys": keys, "transactions": transactions, "revision": revision, "notes": notes });
    client.output.print(format_args!("{} imported, revision {revision}", counted(keys, "key")), keys, json);
    if client.output != Format::Json {
        notes.iter().for_each(|note| print_error(format_args!("note: {note}")));
    }
    Ok(())
}

fn open(path: Option<&Path>) -> Result<(String, File), Failure> {
    const WHAT: &str = "the keys";
    let Some(path) = path.filter(|path| *path != Path::new("-")) else {
        if std::io::stdin().is_terminal() {
            return Err(Failure::usage("no input file was given").next("d-engine import FILE"));
        }
        return Ok(("standard input".to_owned(), input_as_file(WHAT)?));
    };
    let name = path.display().to_string();
    let file = open_file(path, WHAT).map_err(|failure| match name.strip_prefix('@') {
        // As `consul kv import` has it.
        Some(name) => failure.next(format!("d-engine import {}", quoted(name))),
        None => failure.next("d-engine import FILE"),
    })?;
    Ok((name, file))
}

/// A valid file, rewound.
struct Checked {
    file: File,
    keys: u64,
    /// The pair with the largest value.
    largest: Option<Pair>,
    notes: Notes,
}

/// Reads the whole file, so that an invalid one changes nothing.
async fn checked(name: String, mut file: File, how: Move) -> Result<Checked, Failure> {
    let checked = tokio::task::spawn_blocking(move || {
        let (mut keys, mut largest) = (0, None::<Pair>);
        let notes = read(&name, &file, how.conversion, &mut |Pair { key, value }, namespace| {
            let key = how.moved(&key, namespace)?;
            keys += 1;
            if largest.as_ref().is_none_or(|largest| value.len() > largest.value.len()) {
                largest = Some(Pair { key, value });
            }
            Ok(())
        })?;
        file.rewind().map_err(|error| format!("cannot read {name}: {error}"))?;
        Ok(Checked { file, keys, largest, notes })
    });
    let checked = checked.await.map_err(|error| Failure::new(format!("cannot read the file: {error}")))?;
    checked.map_err(|why: String| Failure::usage(format!("{why}. Nothing was imported")).next("d-engine help import"))
}

/// Checks that the cluster accepts a value of this size, without storing it. Nodes validate both branches of a transaction, and a
/// transaction without comparisons never runs its second branch.
async fn check_size(connection: &Client, Pair { key, value }: Pair) -> Result<(), Failure> {
    let Err(error) = connection.txn(Txn::new().otherwise(Put::new(key.clone(), value))).await else { return Ok(()) };
    let failure = Failure::of_request(&error, "d-engine status");
    let failure = match error {
        ClientError::Rejected { why: Reason::ValueTooLarge { len, .. } | Reason::TooLarge { len, .. } } => {
            Failure::usage(format!("the key {}: {}", shown(&key), failure.why))
                .next(format!("d-engine serve --set limits.max_value_bytes={len} …"))
        }
        ClientError::Unknown => Failure::new("the cluster did not respond in time").next("d-engine status"),
        _ => failure,
    };
    Err(Failure { why: format!("{}. Nothing was imported", failure.why), ..failure })
}

/// Ends early if nobody takes the batches any more.
fn read_batches(name: &str, file: &File, how: &Move, sender: Sender<Vec<Pair>>) -> Result<(), String> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let send = |batch| sender.blocking_send(batch).map_err(|_| "the import was stopped".to_owned());
    read(name, file, how.conversion, &mut |Pair { key, value }, namespace| {
        let key = how.moved(&key, namespace)?;
        let len = key.len() + value.len() + PUT_OVERHEAD_LEN;
        // A transaction sets each key once.
        let is_repeated = batch.iter().any(|pair: &Pair| pair.key == key);
        if !batch.is_empty() && (batch.len() == KEYS_MAX || bytes + len > BYTES_MAX || is_repeated) {
            send(std::mem::take(&mut batch))?;
            bytes = 0;
        }
        bytes += len;
        batch.push(Pair { key, value });
        Ok(())
    })?;
    if batch.is_empty() { Ok(()) } else { send(batch) }
}

/// What a transaction has set, and its revision.
type Written = (Arc<[Pair]>, u64);

/// Gives the number of transactions, and the last revision.
async fn write(
    connection: &Client,
    mut batches: Receiver<Vec<Pair>>,
    bar: Option<&ProgressBar>,
) -> Result<(u64, u64), Failure> {
    let mut writes: JoinSet<Result<Written, Failure>> = JoinSet::new();
    let mut in_flight: HashSet<Bytes> = HashSet::new();
    let (mut transactions, mut last, mut done) = (0, 0, 0);
    loop {
        let batch = batches.recv().await.map(Arc::<[Pair]>::from);
        // Of a key that the file has twice, the later value stays.
        let must_wait = |writes: &JoinSet<_>, in_flight: &HashSet<Bytes>| match &batch {
            None => true,
            Some(batch) => writes.len() == IN_FLIGHT_MAX || batch.iter().any(|pair| in_flight.contains(&pair.key)),
        };
        while must_wait(&writes, &in_flight) {
            let Some(written) = writes.join_next().await else { break };
            let written = written.map_err(|error| Failure::new(format!("the import failed: {error}")))?;
            let (batch, revision) = written.map_err(|failure| {
                let why = format!(
                    "{}. The import stopped after {}; it is safe to run the import again",
                    failure.why,
                    counted(done, "key")
                );
                let may_have_written = done > 0 || !writes.is_empty();
                Failure { why, exit: if may_have_written { Exit::Unknown } else { failure.exit }, ..failure }
            })?;
            for pair in batch.iter() {
                in_flight.remove(&pair.key);
            }
            (transactions, last, done) = (transactions + 1, revision.max(last), done + batch.len() as u64);
            bar.iter().for_each(|bar| bar.set_position(done));
        }
        let Some(batch) = batch else { return Ok((transactions, last)) };
        in_flight.extend(batch.iter().map(|pair| pair.key.clone()));
        writes.spawn(write_batch(connection.clone(), batch));
    }
}

async fn write_batch(connection: Client, batch: Arc<[Pair]>) -> Result<Written, Failure> {
    let txn = batch.iter().fold(Txn::new(), |txn, pair| txn.then_put(pair.key.clone(), pair.value.clone()));
    Ok((batch, connection.txn(txn).await.or_check("d-engine status")?.revision))
}
