//! import: sets the keys of a file, which `export` or consul has written.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{IsTerminal as _, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use d_engine::KvCommand;
use d_engine_net::{Client, ClientError, ClientOptions, Reason, Txn};
use indicatif::ProgressBar;
use serde_json::json;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinSet;

use super::format::{Pair, read};
use crate::common::client::ClientArguments;
use crate::common::failure::Failure;
use crate::common::input::{Spelling, input_as_file, open_file, quoted};
use crate::common::output::progress_bar;
use crate::common::text::{counted, shown};

/// Keys that are set in one transaction, at most; the store allows no more.
const KEYS_MAX: usize = 128;
/// Bytes of a transaction, or a single larger value.
const BYTES_MAX: usize = 256 << 10;
/// Transactions under way.
const IN_FLIGHT_MAX: usize = 8;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  d-engine import all.jsonl
  consul kv export config/ | d-engine import --strip-prefix config/ --prefix app/ -

The input is the output of `d-engine export` or `consul kv export`. The whole file is validated before the first key is written.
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
    spelling: Spelling,
    #[command(flatten)]
    client: ClientArguments,
}

/// How keys are changed.
#[derive(Debug, Clone, Default)]
struct Move {
    from: Bytes,
    to: Bytes,
}

impl Move {
    fn moved(&self, key: &Bytes) -> Result<Bytes, String> {
        let rest = key.strip_prefix(&self.from[..]).ok_or_else(|| {
            format!("the key {} does not start with {} (--strip-prefix)", shown(key), shown(&self.from))
        })?;
        let key = Bytes::from([&self.to[..], rest].concat());
        let command = KvCommand::Delete { key: key.clone() };
        command.check(usize::MAX).map(|()| key).map_err(|error| error.to_string())
    }
}

pub(crate) async fn import(arguments: Import) -> Result<(), Failure> {
    #[cfg(feature = "etcd")]
    if let Some(store) = arguments.store {
        return super::etcd::import(store).await;
    }
    let Import { file, prefix, strip_prefix, spelling, client, .. } = arguments;
    let bytes = |prefix: Option<OsString>| prefix.map(|prefix| spelling.bytes(prefix)).transpose();
    let how = Move { from: bytes(strip_prefix)?.unwrap_or_default(), to: bytes(prefix)?.unwrap_or_default() };
    let (name, file) = open(file.as_deref())?;
    let connection = client.connect_with(ClientOptions::default())?;
    let (file, keys) = checked(name.clone(), file, how.clone()).await?;
    let bar = progress_bar(keys, "{bar:40} {human_pos}/{human_len} keys  {per_sec}").filter(|_| keys > 10_000);
    let (sender, batches) = channel(1);
    let reader = tokio::task::spawn_blocking(move || read_batches(&name, &file, &how, sender));
    let imported = write(&connection, batches, bar.as_ref()).await;
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
    let (transactions, revision) = imported?;
    reader.await.map_err(|error| Failure::new(format!("cannot read the file: {error}")))?.map_err(Failure::new)?;
    // A session that stays open is evicted one day.
    let _ = connection.close_session().await;
    let json = json!({ "keys": keys, "transactions": transactions, "revision": revision });
    client.output.print(format_args!("{} imported, revision {revision}", counted(keys, "key")), keys, json);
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

/// Reads the whole file, so that one with a mistake changes nothing. Gives it back with the number of its keys.
async fn checked(name: String, mut file: File, how: Move) -> Result<(File, u64), Failure> {
    let checked = tokio::task::spawn_blocking(move || {
        let mut keys = 0;
        read(&name, &file, &mut |pair| {
            keys += 1;
            how.moved(&pair.key).map(drop)
        })?;
        file.rewind().map_err(|error| format!("cannot read {name}: {error}"))?;
        Ok((file, keys))
    });
    let checked = checked.await.map_err(|error| Failure::new(format!("cannot read the file: {error}")))?;
    checked.map_err(|why: String| Failure::usage(format!("{why}. Nothing was imported")).next("d-engine help import"))
}

/// Ends early if nobody takes the batches any more.
fn read_batches(name: &str, file: &File, how: &Move, sender: Sender<Vec<Pair>>) -> Result<(), String> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let send = |batch| sender.blocking_send(batch).map_err(|_| "the import was stopped".to_owned());
    read(name, file, &mut |Pair { key, value }| {
        let key = how.moved(&key)?;
        let len = key.len() + value.len();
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
                Failure { why, ..failure }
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
    match connection.txn(txn).await {
        Ok(done) => Ok((batch, done.revision)),
        Err(error) => {
            let failure = Failure::of_request(&error, "d-engine status");
            let too_large = match &error {
                ClientError::Rejected { why: Reason::ValueTooLarge { len, .. } } => Some(*len),
                _ => None,
            };
            let key = batch.iter().find(|pair| Some(pair.value.len() as u64) == too_large).map(|pair| shown(&pair.key));
            let what = key.map(|key| format!("the key {key}: ")).unwrap_or_default();
            Err(Failure { why: format!("{what}{}", failure.why), ..failure })
        }
    }
}
