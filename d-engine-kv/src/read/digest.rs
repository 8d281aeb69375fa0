//! The digest that consistency checks compare.
//!
//! It covers only what the log determines. Compacted history, pending deletions and the saved history of watches differ between
//! healthy replicas. So do the results that sessions keep, because they may contain a message as worded by the version that applied
//! the command; only their sequence numbers count.
//!
//! All other records are hashed as stored. If two versions ever store different bytes for the same log, [`SCHEME`] must change.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use d_engine_core::{DigestView, Direction, Error, KeyRange, KvStore, KvView, Result, StateDigest};
use sha2::{Digest as _, Sha256};

use crate::format::layout::{Bookkeeping, Place};
use crate::history::replicated;
use crate::sessions;

const SCHEME: u32 = 1;
/// What reading a record costs besides its bytes. Without it, a rate limit in bytes would let small records occupy a whole CPU.
const RECORD_COST_BYTES: usize = 128;
/// The maximum that a lookup in the history adds to that.
const LOOKUP_COST_BYTES_MAX: usize = 1_024;

/// Opens a view. A thread holds it, because a view lives on the stack of `with_view`. It gives up once `blocks_writes` is set.
pub(crate) fn begin(store: Arc<dyn KvStore>, blocks_writes: Arc<AtomicBool>) -> Result<Box<dyn DigestView>> {
    let (report, steps) = sync_channel(0);
    let hash_view = move || {
        let mut pace = |bytes| match blocks_writes.load(Ordering::Relaxed) {
            true => Err(Error::backend("the check was cancelled, because it would have delayed writes")),
            false => report.send(bytes).map_err(|_| Error::backend("the check was cancelled")),
        };
        let mut digest = None;
        store.with_view(&mut |view| {
            pace(0)?;
            digest = Some(hash(view, &mut pace)?);
            Ok(())
        })?;
        digest.ok_or_else(|| Error::backend("the store no longer supports views"))
    };
    let thread = crate::threads::spawn("kv-digest", hash_view)
        .map_err(|source| Error::io("starting the digest thread", source))?;
    // Waits until the view is open. If the thread has failed instead, `digest` returns its error.
    let _ = steps.recv();
    Ok(Box::new(HeldView(Some((steps, thread)))))
}

/// The thread that hashes, and the size of each of its reads. It waits after a read until that size is received.
struct HeldView(Option<(Receiver<usize>, JoinHandle<Result<StateDigest>>)>);

impl HeldView {
    /// Cancels the thread unless it has finished, and waits until it has closed the view.
    fn join(&mut self) -> Result<StateDigest> {
        let thread = self.0.take().map(|(_, thread)| thread);
        let result = thread.and_then(|thread| thread.join().ok());
        result.unwrap_or_else(|| Err(Error::backend("the digest thread panicked")))
    }
}

impl DigestView for HeldView {
    fn digest(mut self: Box<Self>, pace: &mut dyn FnMut(usize) -> Result<()>) -> Result<StateDigest> {
        self.0.iter().flat_map(|(steps, _)| steps).try_for_each(pace)?;
        self.join()
    }
}

impl Drop for HeldView {
    fn drop(&mut self) {
        if self.0.is_some() {
            // Nobody wants the result any more.
            let _ = self.join();
        }
    }
}

fn hash(view: &dyn KvView, pace: &mut dyn FnMut(usize) -> Result<()>) -> Result<StateDigest> {
    let view = &PacedView { view, pace: RefCell::new(pace) };
    let mut sha256 = Sha256::new();
    let mut add = |key: &[u8], value: &[u8]| {
        for part in [key, value] {
            sha256.update((part.len() as u64).to_le_bytes());
            sha256.update(part);
        }
    };
    let book = Bookkeeping::load(view)?;
    add(&book.revision.to_le_bytes(), &book.keys.to_le_bytes());
    // Results with a record of their own, which precede the sessions. Whether a result has one depends on its length.
    let mut results = BTreeSet::new();
    replicated::each_pair(view, &mut |key, value| {
        match Place::of(&key) {
            Some(Place::Result { session, sequence }) => _ = results.insert((session, sequence)),
            Some(Place::Session(id)) => {
                let apart = results.range((id, 0)..=(id, u64::MAX)).map(|(_, sequence)| *sequence);
                add(&key, &sessions::without_results(&value, apart)?);
            }
            _ => add(&key, &value),
        }
        Ok(())
    })?;
    Ok(StateDigest { scheme: SCHEME, sha256: sha256.finalize().into() })
}

/// Reports the cost of every scan, including those of records that are skipped, and of every lookup in the history.
struct PacedView<'a> {
    view: &'a dyn KvView,
    pace: RefCell<&'a mut dyn FnMut(usize) -> Result<()>>,
}

impl KvView for PacedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.view.get(key)?;
        if matches!(Place::of(key), Some(Place::Revision(_))) {
            // A list is read once for each of its keys, but only one of its records is hashed each time.
            (self.pace.borrow_mut())(
                RECORD_COST_BYTES + value.as_ref().map_or(0, |list| list.len().min(LOOKUP_COST_BYTES_MAX)),
            )?;
        }
        Ok(value)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let pairs = self.view.scan_within(range, limit, bytes, direction)?;
        (self.pace.borrow_mut())(pairs.iter().map(|(key, value)| RECORD_COST_BYTES + key.len() + value.len()).sum())?;
        Ok(pairs)
    }
}
