//! The individual laws. Each starts with an empty log.

mod boundary;
mod crash;
mod hard_state;
mod log;
mod model;
mod readers;
mod removed;
mod reopen;
mod server;

use std::ops::RangeInclusive;
use std::sync::Arc;

pub use boundary::*;
pub use crash::*;
use d_engine_core::{Entry, Error, LogId, LogStore, StorageEngine};
pub use hard_state::*;
pub use log::*;
pub use model::*;
pub use readers::*;
pub use removed::*;
pub use reopen::*;
pub use server::*;

use super::StorageEngineBuilder;
use crate::reopen::open_again;
use crate::suite::law::{Violation, Why};
use crate::suite::show::Show;

/// An engine whose log is empty, also where `cleanup` leaves something behind.
async fn fresh<B: StorageEngineBuilder>(builder: &B, why: Why) -> Result<Arc<B::Engine>, Violation> {
    why.ok("cleanup()", builder.cleanup().await)?;
    let engine = why.ok("build()", open_again(|| {}, || builder.build()).await)?;
    let log = engine.log_store();
    if log.last_index() != 0 {
        why.ok("calling reset() on a log that cleanup() did not empty", log.reset().await)?;
    }
    Ok(engine)
}

/// The same place again, after everything that held it is gone.
async fn reopen<B: StorageEngineBuilder>(
    builder: &B,
    why: Why,
    engine: Arc<B::Engine>,
) -> Result<Arc<B::Engine>, Violation> {
    let reopened = open_again(|| drop(engine), || builder.build()).await;
    why.ok("calling build() immediately after dropping the last handle", reopened)
}

/// Checks boundary, end and content of a log, by every way of reading.
async fn expect_log<L: LogStore>(
    log: &L,
    why: Why,
    when: &str,
    purged: LogId,
    entries: &[Entry],
) -> Result<(), Violation> {
    let (first, last) = (purged.index + 1, purged.index + entries.len() as u64);
    why.equal(&format!("{when}, purged()"), log.purged(), purged)?;
    let doing = format!("{when}, get_entries({first}..=MAX)");
    let found = why.ok(&doing, log.get_entries(first..=u64::MAX).await)?;
    // Before the number of them: the first entry that is not as it was leads to the cause.
    expect_entries(why, &doing, &found, entries)?;
    why.equal(&format!("{when}, last_index()"), log.last_index(), last)?;
    for entry in entries {
        let doing = format!("{when}, entry({})", entry.index);
        let found = why.ok(&doing, log.entry(entry.index).await)?;
        expect_entries(why, &doing, found.as_slice(), std::slice::from_ref(entry))?;
    }
    let beyond = why
        .ok(&format!("{when}, reading past the end of the log with entry({})", last + 1), log.entry(last + 1).await)?;
    why.equal(&format!("{when}, the entry at unwritten index {}", last + 1), beyond, None)
}

/// Compares entries, and names the first that differs: a list of thousands tells nobody anything.
fn expect_entries(why: Why, doing: &str, found: &[Entry], expected: &[Entry]) -> Result<(), Violation> {
    let count = found.len().max(expected.len());
    let Some(at) = (0..count).find(|at| found.get(*at) != expected.get(*at)) else { return Ok(()) };
    let so_far = format!("{at} of {} entries matched", expected.len());
    let wanted = expected.get(at).map_or("no entry".to_owned(), Show::show);
    let shown = match (found.get(at), expected.get(at)) {
        (None, _) => "no entry".to_owned(),
        (Some(found), Some(expected)) if found.id() == expected.id() && found.data.len() == expected.data.len() => {
            let byte = found.data.iter().zip(&expected.data).position(|(one, other)| one != other);
            let byte =
                byte.map_or("a different kind".to_owned(), |byte| format!("different data starting at byte {byte}"));
            format!("{} with {byte}", found.show())
        }
        (Some(found), _) => found.show(),
    };
    Err(why.violation(format!("{doing} returns {wanted} at position {at} ({so_far})"), shown))
}

/// Checks that a range is answered with `Compacted`, naming the first index that is there.
async fn expect_compacted<L: LogStore>(
    log: &L,
    why: Why,
    range: RangeInclusive<u64>,
    wanted: u64,
) -> Result<(), Violation> {
    let accepted = |error: &Error| matches!(error, Error::Compacted { first } if *first == wanted);
    let name = format!("Compacted {{ first: {wanted} }}");
    let index = *range.start();
    why.refused(&format!("reading a purged entry with entry({index})"), log.entry(index).await, &name, accepted)?;
    let doing = format!("reading purged entries with get_entries({range:?})");
    why.refused(&doing, log.get_entries(range).await, &name, accepted)
}
