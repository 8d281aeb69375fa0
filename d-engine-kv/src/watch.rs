//! Watches: every change of some keys, once and in order, to sinks that may be slow.
//!
//! Applying only appends to the history. One thread, started by the first watch, matches and hands out; a watcher whose sink
//! is full waits in the history, at the cost of a number. What has left it is read from the store, where earlier revisions are
//! kept; elsewhere a watcher that has missed a change of its keys is ended with a reason.

mod dropped;
mod history;
mod index;
mod saved;
pub(crate) mod snapshot_history;
mod stored;
mod thread;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::task::Wake;
use std::thread::JoinHandle;

use bytes::Bytes;
use d_engine_core::command::{KeySpan, KvWatch, WatchEnd, WatchMessage};
use d_engine_core::sync::lock;
use d_engine_core::{Error, KvStore, LogId, Result, WatchSink};

use crate::change::{Change, Room};
use crate::deferred::{self, Deferred};
use crate::holds::Holds;
use crate::layout::{Bookkeeping, with_store_key};
use crate::record::Record;
use crate::scan::Present;
use crate::tables::Settings;
pub(crate) use history::History;

/// Bytes of changes that are kept for watchers which are behind.
pub(crate) const HISTORY_BYTES: usize = 16 << 20;

/// The machine's side of its watches.
pub(crate) struct Watches {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// What the machine and the thread share.
struct Shared {
    /// Not held: a watcher's waker outlives the machine, whose store must then be free.
    store: Weak<dyn KvStore>,
    /// Keeps a large deletion in the store while watchers read it from there, even if it is compacted at once.
    holds: Arc<Holds>,
    state: Mutex<State>,
    news: Condvar,
    /// How many watchers the thread has.
    watchers: AtomicUsize,
}

struct State {
    history: History,
    /// Watchers that the thread has not taken yet.
    arrived: Vec<Arrival>,
    /// The thread is to look again: a sink has room, or progress messages are due.
    woken: bool,
    /// Whether progress messages are due to the watchers that ask for them.
    progress: bool,
    /// Watchers that want a progress message once, each with the end of the history when it asked.
    progress_requests: BTreeMap<u64, u64>,
    /// Whether all present watchers are to be ended.
    end_all: bool,
    /// The thread waits, and is to be notified.
    waits: bool,
    stop: bool,
}

/// A watcher that begins at a place of the history.
struct Arrival {
    watch: KvWatch,
    sink: Box<dyn WatchSink>,
    /// `None`: what it wants first is in the store alone.
    number: Option<u64>,
    revision: u64,
}

impl Watches {
    /// The watches of the state that `store` holds, with the history that was saved with it, if there is one.
    pub(crate) fn new(store: Weak<dyn KvStore>, holds: Arc<Holds>, book: &Bookkeeping, saved: &[Bytes]) -> Self {
        // What cannot be read is as if it had not been saved: watchers learn that it is gone.
        let saved = History::decode(saved, book.last_applied, book.revision, HISTORY_BYTES).unwrap_or(None);
        let state = State {
            history: saved.unwrap_or_else(|| History::new(book.revision, HISTORY_BYTES)),
            arrived: Vec::new(),
            woken: false,
            progress: false,
            progress_requests: BTreeMap::new(),
            end_all: false,
            waits: false,
            stop: false,
        };
        let (state, news, watchers) = (Mutex::new(state), Condvar::new(), AtomicUsize::new(0));
        let shared = Shared { store, holds, state, news, watchers };
        Self { shared: Arc::new(shared), thread: Mutex::new(None) }
    }

    /// How many watchers there are.
    pub(crate) fn count(&self) -> u64 {
        self.shared.watchers.load(Ordering::Relaxed) as u64
    }

    /// Appends what a chunk has changed. Never waits for a watcher.
    pub(crate) fn publish(&self, mut changes: Vec<Change>, deferred: Vec<Deferred>) {
        let omissions = deferred::merge(deferred, &mut changes);
        if !changes.is_empty() || !omissions.is_empty() {
            self.shared.change(|state| {
                if !omissions.is_empty()
                    && let Some(seen) = state.history.seen_by_all()
                {
                    // The first hold has no effect if the history of that revision is already gone.
                    for revision in [seen, state.history.revision()] {
                        self.shared.holds.renew(revision, None, None);
                    }
                }
                state.history.extend_omitting(changes, &omissions);
            });
        }
    }

    /// See [`History::room`].
    pub(crate) fn room(&self, is_stored: bool) -> Room {
        self.shared.lock().history.room(is_stored)
    }

    /// The state was replaced by one at `revision`.
    pub(crate) fn reset(&self, revision: u64) {
        self.shared.change(|state| state.history.reset(revision));
    }

    /// Keeps at most `bytes` bytes of changes that everybody has seen.
    pub(crate) fn set_history_bytes(&self, bytes: usize) {
        self.shared.change(|state| state.history.set_bytes_max(bytes));
    }

    /// Drops the large revisions that exceed the history's limit and that every watcher has received.
    pub(crate) fn release_large(&self) {
        self.shared.change(|state| state.history.release_large());
    }

    /// The history to be kept with a snapshot of the present state; `None` where nobody has watched.
    pub(crate) fn for_snapshot(&self) -> Option<History> {
        let is_watched = lock(&self.thread).is_some();
        is_watched.then(|| self.shared.lock().history.clone())
    }

    /// The state is that of a snapshot with this history. While somebody watches, nothing happens: the numbers of the
    /// present history are theirs.
    pub(crate) fn restore(&self, records: &[Bytes], book: &Bookkeeping) {
        if lock(&self.thread).is_some() {
            return;
        }
        self.shared.change(|state| {
            let saved = History::decode(records, book.last_applied, book.revision, state.history.bytes_max());
            // What cannot be read is as if it had not been saved.
            if let Ok(Some(saved)) = saved {
                state.history = saved;
            }
        });
    }

    /// The history as [`new`](Watches::new) takes it; `last_applied` says of which state.
    pub(crate) fn saved(&self, last_applied: LogId) -> Vec<Bytes> {
        self.shared.lock().history.encode(last_applied)
    }

    /// Sends progress messages to the watchers that asked for them.
    pub(crate) fn send_progress(&self) {
        self.shared.change(|state| {
            state.history.progress_was_sent();
            state.progress = true;
        });
    }

    /// Whether much has changed since the last [`send_progress`](Watches::send_progress).
    pub(crate) fn has_moved_on(&self) -> bool {
        self.shared.lock().history.has_moved_on()
    }

    /// Registers a watcher. One that asks for changes that are not kept any more is ended at once.
    ///
    /// # Errors
    /// `Invalid` for a request whose keys cannot be; `Io` if the thread cannot be started.
    pub(crate) fn watch(&self, watch: KvWatch, sink: Box<dyn WatchSink>) -> Result<()> {
        watch.check().map_err(|reject| Error::invalid(reject.to_string()))?;
        self.start()?;
        let unchanged_until = self.shared.unchanged_until(&watch.span, watch.from_revision);
        let stored_from = if watch.from_revision == 0 { None } else { self.shared.stored_from() };
        let refused = self.shared.change(|state| {
            let history = &mut state.history;
            if state.stop {
                return Some((sink, WatchEnd::Stopped));
            }
            let place = match (watch.from_revision, unchanged_until) {
                (0, _) => Ok(history.end()),
                (_, Some(number)) if number >= history.first() => Ok(number),
                (from, _) => history.place(&watch.span, from, watch.prev),
            };
            let number = match (place, stored_from) {
                (Ok(number), _) => Some(number),
                (Err(_), Some(first)) if first <= watch.from_revision => None,
                (Err(first), stored) => {
                    let first_revision = stored.map_or(first, |stored| stored.min(first));
                    return Some((sink, WatchEnd::Compacted { first_revision }));
                }
            };
            if let Some(number) = number {
                history.want_also(number, watch.prev);
            }
            let revision = history.revision();
            state.arrived.push(Arrival { watch, sink, number, revision });
            None
        });
        if let Some((sink, end)) = refused {
            sink.end(WatchMessage::Ended(end).encode());
        }
        Ok(())
    }

    fn start(&self) -> Result<()> {
        let mut thread = lock(&self.thread);
        if thread.is_none() {
            {
                let mut state = self.shared.lock();
                // Whom it was about has gone with the thread before.
                (state.stop, state.end_all) = (false, false);
            }
            let shared = Arc::clone(&self.shared);
            let started = std::thread::Builder::new().name("kv-watch".into()).spawn(move || thread::run(&shared));
            *thread = Some(started.map_err(|source| Error::io("starting the watch thread", source))?);
        }
        Ok(())
    }

    /// Ends every watch that there is.
    pub(crate) fn end_all(&self) {
        self.shared.change(|state| state.end_all = true);
    }

    /// Ends every watch, and the thread.
    pub(crate) fn stop(&self) {
        let mut thread = lock(&self.thread);
        let Some(running) = thread.take() else { return };
        self.shared.change(|state| state.stop = true);
        // It panics only if a sink does; then there is nobody left to tell.
        let _ = running.join();
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    /// What the store says where the history does not reach back to revision `from`: the number of a change up to which the span
    /// has not changed. That can be said of one key that exists, by its record.
    fn unchanged_until(&self, span: &KeySpan, from: u64) -> Option<u64> {
        let key = span.single_key()?;
        let end = {
            let history = &self.lock().history;
            if from == 0 || history.has_all(span, from) {
                return None;
            }
            history.end()
        };
        // Read after the look at the history, so that it includes everything up to there. A store that fails says nothing.
        let store = self.store.upgrade()?;
        // The watcher comes from a cluster that this one has replaced, and may have seen changes that the restore has undone.
        if from <= Settings::load(&Present(&*store)).ok()?.jumped_to() {
            return None;
        }
        let record = with_store_key(key, |key| store.get(key)).ok()??;
        (Record::decode(record).ok()?.mod_revision < from).then_some(end)
    }

    /// The first revision whose changes the store keeps; `None`: it keeps none.
    fn stored_from(&self) -> Option<u64> {
        let store = self.store.upgrade()?;
        let kept = Settings::load(&Present(&*store)).ok()?.history?;
        Some(kept.compacted + 1)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Changes the state and wakes the thread if it waits.
    fn change<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = f(&mut state);
        let waits = std::mem::take(&mut state.waits);
        drop(state);
        if waits {
            self.news.notify_one();
        }
        result
    }
}

/// Asks for a progress message to one watcher.
struct ProgressRequest {
    shared: Arc<Shared>,
    watcher: u64,
}

impl Wake for ProgressRequest {
    fn wake(self: Arc<Self>) {
        self.shared.change(|state| {
            state.progress_requests.insert(self.watcher, state.history.end());
            state.woken = true;
        });
    }
}

/// A sink has room again.
impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.change(|state| state.woken = true);
    }
}
