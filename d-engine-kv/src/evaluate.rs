//! Evaluates a chunk of commands: turns the entries and the records they touch into one write batch and one outcome per entry.
//!
//! Evaluation reads the store but never writes to it, so a chunk that fails leaves no trace there. The results depend
//! only on the entries and the stored state.

use bytes::Bytes;
use d_engine_core::command::{EncodedPut, KvOp, SessionHeader, check_key};
use d_engine_core::{
    Entry, EntryKind, Error, KvCommand, KvOutcome, KvReject, KvRequest, KvStore, LogId, Result, WriteBatch,
};

use crate::app::Handler;
use crate::change::Change;
use crate::deferred::{self, Deferred};
use crate::layout::Bookkeeping;
use crate::outcome_buffer::OutcomeBuffer;
use crate::overlay::{Deferral, Overlay};
use crate::past;
use crate::run::Run;
use crate::tables::Tables;

/// A chunk's effects, not yet written.
#[derive(Debug)]
pub(crate) struct Evaluated {
    /// The encoded outcome of each entry, in order; empty for an entry that had been applied before.
    pub(crate) responses: Vec<Bytes>,
    /// What to write, the new bookkeeping included; `None` if every entry had been applied before.
    pub(crate) batch: Option<WriteBatch>,
    /// The bookkeeping after the chunk.
    pub(crate) book: Bookkeeping,
    /// Changes for watchers, to be published once the batch is written.
    pub(crate) changes: Vec<Change>,
    /// Large deletions, which are part of neither the batch nor the changes.
    pub(crate) deferred: Vec<Deferred>,
}

/// Evaluates `chunk` on top of the state that `book` and `tables` describe. After an error, and if the batch is not written
/// in the end, the tables must be loaded again.
///
/// # Errors
/// `Invalid` for indexes that do not increase and for entries that are no commands; `Unsupported` for a command of a newer
/// version; what the store says.
pub(crate) fn evaluate(
    store: &dyn KvStore,
    book: Bookkeeping,
    tables: &mut Tables,
    chunk: &[Entry],
    deferral: Deferral<'_>,
    handler: Option<&dyn Handler>,
) -> Result<Evaluated> {
    let mut overlay = Overlay::new(store, book, chunk.len(), deferral);
    let steps = decode(chunk, book.last_applied, &mut overlay)?;
    let fresh = steps.iter().any(|step| !matches!(step, Step::Skip));
    overlay.load()?;
    let mut responses = Vec::with_capacity(steps.len());
    let mut outcomes = OutcomeBuffer::new(steps.len());
    for (step, entry) in steps.into_iter().zip(chunk) {
        responses.push(match step {
            Step::Skip => Bytes::new(),
            Step::Run { session: None, work } => {
                outcomes.encode(&run(work, entry.index, &mut overlay, tables, handler)?)
            }
            Step::Run { session: Some(header), work } => {
                run_in_session(header, work, entry.index, &mut overlay, tables, handler, &mut outcomes)?
            }
        });
    }
    let (mut batch, changes, mut deferred, mut book) = overlay.finish();
    let batch = match chunk.last() {
        Some(last) if fresh => {
            book.last_applied = last.id();
            if tables.settings.history.is_some() {
                past::keep(&changes, store, &mut batch);
            }
            deferred::keep(&mut deferred, &changes, tables.settings.history.is_some(), &mut batch);
            tables.write(&mut batch);
            let (key, value) = book.to_pair();
            batch.put(key, value);
            Some(batch)
        }
        _ => None,
    };
    Ok(Evaluated { responses, batch, book, changes, deferred })
}

/// What an entry asks for; or why it is refused, whatever the state.
type Work<'a> = Result<Task<'a>, KvReject>;

enum Task<'a> {
    /// Sets the key at a place.
    Put { value: &'a [u8], place: usize },
    /// A command with the place of its key, where it is about one.
    Other(KvCommand, usize),
}

enum Step<'a> {
    /// Applied before.
    Skip,
    Run {
        session: Option<SessionHeader>,
        work: Work<'a>,
    },
}

fn decode<'a>(chunk: &'a [Entry], last_applied: LogId, overlay: &mut Overlay<'_>) -> Result<Vec<Step<'a>>> {
    let mut before = 0;
    let mut steps = Vec::with_capacity(chunk.len());
    for entry in chunk {
        if entry.index <= before {
            return Err(Error::invalid(format!(
                "entry {} follows index {before} in a chunk; indexes must be strictly increasing",
                entry.id()
            )));
        }
        before = entry.index;
        if entry.kind != EntryKind::Command {
            return Err(Error::invalid(format!(
                "entry {} is not a command (entry kind {})",
                entry.id(),
                entry.kind.to_byte()
            )));
        }
        steps.push(if entry.index <= last_applied.index { Step::Skip } else { decode_command(entry, overlay)? });
    }
    Ok(steps)
}

fn decode_command<'a>(entry: &'a Entry, overlay: &mut Overlay<'_>) -> Result<Step<'a>> {
    if let Some(EncodedPut { session, key, value, .. }) = EncodedPut::of(&entry.data) {
        let work = check_key(key).map(|()| Task::Put { value, place: overlay.reserve_put(key, value) });
        return Ok(Step::Run { session, work });
    }
    match KvRequest::decode_bytes(entry.data.clone()) {
        Ok(KvRequest { session, command, .. }) => {
            // Only the fixed limits: no result may depend on a server's configuration.
            let work = command.check_with(usize::MAX, usize::MAX).map(|()| {
                let place = reserve(&command, overlay);
                Task::Other(command, place)
            });
            Ok(Step::Run { session, work })
        }
        Err(Error::Corrupt { place, .. }) => {
            Ok(Step::Run { session: None, work: Err(KvReject::Malformed { why: place }) })
        }
        Err(Error::Unsupported { what }) => Err(Error::unsupported(format!("entry {}: {what}", entry.id()))),
        Err(other) => Err(other),
    }
}

/// Makes places for the keys that the command names, so that the whole chunk's are read at once.
fn reserve(command: &KvCommand, overlay: &mut Overlay<'_>) -> usize {
    match command {
        KvCommand::Put { key, .. } | KvCommand::Delete { key } | KvCommand::Cas { key, .. } => overlay.reserve(key),
        KvCommand::PutWith(put) => overlay.reserve_put(&put.key, put.value.as_deref().unwrap_or_default()),
        KvCommand::Txn(txn) => {
            for compare in txn.compares.iter().filter(|compare| compare.range.is_none()) {
                overlay.reserve(&compare.key);
            }
            // Most transactions succeed.
            for operation in &txn.then {
                if let KvOp::Put(put) = operation {
                    overlay.reserve_put(&put.key, put.value.as_deref().unwrap_or_default());
                }
            }
            0
        }
        // Read as they come: rare, or not about keys that can be known in advance.
        _ => 0,
    }
}

fn run(
    work: Work<'_>,
    index: u64,
    overlay: &mut Overlay<'_>,
    tables: &mut Tables,
    handler: Option<&dyn Handler>,
) -> Result<KvOutcome> {
    match work {
        Ok(Task::Put { value, place }) => Ok(Run { index, overlay, tables, handler }.put_value(place, value)),
        // One that is not read in place, as of an older version.
        Ok(Task::Other(KvCommand::Put { value, .. }, place)) => {
            Ok(Run { index, overlay, tables, handler }.put_value(place, &value))
        }
        Ok(Task::Other(command, place)) => Run { index, overlay, tables, handler }.run(command, place),
        Err(reject) => Ok(KvOutcome::Rejected(reject)),
    }
}

fn run_in_session(
    header: SessionHeader,
    work: Work<'_>,
    index: u64,
    overlay: &mut Overlay<'_>,
    tables: &mut Tables,
    handler: Option<&dyn Handler>,
    outcomes: &mut OutcomeBuffer,
) -> Result<Bytes> {
    if let Some(response) = tables.sessions.respond(header, index, overlay.store())? {
        return Ok(response);
    }
    let outcome = run(work, index, overlay, tables, handler)?;
    let response = outcomes.encode(&outcome);
    // The leader submits a stale command again under the same sequence number.
    if !matches!(outcome, KvOutcome::AppStale) {
        tables.sessions.done(header, &response);
    }
    Ok(response)
}
