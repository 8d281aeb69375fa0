//! The background thread of the log.
//!
//! * It prepares the next segment before it is needed: a purged one, or a new file of zeros in steps paced by the appends.
//! * It saves the synced position in the state file 50 to 100 ms after the last flush.
//! * It checks whether the active segment's file still has a name.
//! * It frees entries that the cache has dropped, and closes the files of removed segments.
//! * It removes the spare files of an idle log.
//!
//! The log store owns and joins it. It never writes to a file that has the name of a segment.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use d_engine_core::sync::{lock, unpoisoned};
use d_engine_core::{Error, Result};

use crate::format::segment::Position;
use crate::log::cache::Cached;
use crate::log::files::LogFiles;
use crate::log::index::Segment;
use crate::log::wal::{Prepared, STEP, WalDir};
use crate::vfs::VfsFile;

/// The synced position is checked at this interval, and saved in the state file once it has not changed between two checks.
const REST: Duration = Duration::from_millis(50);

/// From this many bytes per append on, the next segment is allocated and not filled with zeros: the zeros would double what
/// the disk writes, while the journal commit at the first use of an allocated extent costs little next to so large a write.
const LARGE: u64 = 512 << 10;

/// The handle to the thread.
#[derive(Debug)]
pub(crate) struct Background {
    requests: Arc<Requests>,
    wal: WalDir,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Requests {
    state: Mutex<State>,
    changed: Condvar,
    spares_max: usize,
    spares_idle: Duration,
}

#[derive(Debug, Default)]
struct State {
    stop: bool,
    /// Length of the segment to prepare.
    wanted: Option<u64>,
    /// It may be prepared up to this length.
    allowed: u64,
    /// An append waits for it.
    urgent: bool,
    /// Appends are large: what it lacks is allocated, all at once, instead of written.
    large_appends: bool,
    /// Preparing it has failed; it is tried again when an append waits for it.
    stalled: bool,
    ready: Option<Result<Prepared>>,
    /// Files of purged segments, which are used again before a new one is made.
    spares: Vec<Prepared>,
    /// The last attempt found no space: files of purged segments are removed, not kept.
    is_full: bool,
    /// The state file lacks the position of the last flush.
    unsaved: bool,
    /// The position is saved without waiting for a pause in the flushes.
    save_now: bool,
    /// Entries to be freed.
    discarded: Vec<Cached>,
    /// Removed segments whose files are to be closed.
    removed: VecDeque<Segment>,
    /// The active segment's number and file. Only the active one is held here: a purged file can be used again once nobody else
    /// holds it.
    active: Option<(u64, Arc<dyn VfsFile>)>,
}

impl Background {
    pub(crate) fn start(
        files: Arc<LogFiles>,
        spares: Vec<Prepared>,
        spares_max: usize,
        spares_idle: Duration,
    ) -> Result<Self> {
        let state = Mutex::new(State { spares, ..State::default() });
        let requests = Arc::new(Requests { state, changed: Condvar::new(), spares_max, spares_idle });
        let (at_work, wal) = (Arc::clone(&requests), files.wal.clone());
        let thread = std::thread::Builder::new()
            .name("d-engine-wal".into())
            .spawn(move || run(&files, &at_work))
            .map_err(|e| Error::io("starting the thread that prepares log segments", e))?;
        Ok(Self { requests, wal, thread: Some(thread) })
    }

    /// Asks for a segment of `length` bytes, to be prepared as [`Background::allow`] says.
    pub(crate) fn request(&self, length: u64) {
        let mut state = lock(&self.requests.state);
        if state.wanted.is_none() && state.ready.is_none() {
            state.wanted = Some(length);
            state.allowed = 0;
            self.requests.changed.notify_all();
        }
    }

    /// Allows the preparation to go on up to `length` bytes, after an append of `appended` bytes.
    pub(crate) fn allow(&self, length: u64, appended: u64) {
        let mut state = lock(&self.requests.state);
        state.large_appends = appended >= LARGE;
        if state.allowed < length {
            state.allowed = length;
            self.requests.changed.notify_all();
        }
    }

    /// The prepared segment, as long as it was requested and at least `length` bytes; waits until it is ready.
    ///
    /// # Errors
    /// `NoSpace` or `Io`; nothing has changed, and the next call tries anew.
    pub(crate) fn take(&self, length: u64) -> Result<Prepared> {
        self.wait_for(|requested| requested.max(length))
    }

    /// [`Background::take`] of what is ready by now, at least `length` bytes: filling a whole segment would take too long.
    ///
    /// # Errors
    /// As [`Background::take`].
    pub(crate) fn take_short(&self, length: u64) -> Result<Prepared> {
        self.wait_for(|requested| requested.min(STEP).max(length))
    }

    fn wait_for(&self, enough: impl Fn(u64) -> u64) -> Result<Prepared> {
        let mut state = lock(&self.requests.state);
        loop {
            if let Some(prepared) = state.ready.take() {
                state.urgent = false;
                return prepared;
            }
            if state.stop {
                return Err(Error::Poisoned { why: "the thread that prepares log segments has exited".into() });
            }
            state.wanted = Some(enough(state.wanted.unwrap_or(0)));
            state.urgent = true;
            self.requests.changed.notify_all();
            state = unpoisoned(self.requests.changed.wait(state));
        }
    }

    /// Takes back a file from [`Background::take`] that did not become a segment.
    pub(crate) fn give_back(&self, prepared: Prepared) {
        lock(&self.requests.state).ready = Some(Ok(prepared));
    }

    /// Removes all prepared files to free their space; false if there was none.
    pub(crate) fn give_up_prepared(&self) -> bool {
        let mut state = lock(&self.requests.state);
        let ready = state.ready.take_if(|ready| ready.is_ok()).and_then(Result::ok);
        let prepared: Vec<Prepared> = state.spares.drain(..).chain(ready).collect();
        state.is_full = true;
        drop(state);
        prepared.iter().for_each(|prepared| self.wal.discard(prepared));
        !prepared.is_empty()
    }

    /// Tells the thread which segment is active now.
    pub(crate) fn began(&self, sequence: u64, file: &Arc<dyn VfsFile>) {
        lock(&self.requests.state).active = Some((sequence, Arc::clone(file)));
    }

    /// Whether a purged segment is worth keeping.
    pub(crate) fn wants_spare(&self) -> bool {
        let state = lock(&self.requests.state);
        !state.is_full && state.spares.len() < self.requests.spares_max
    }

    pub(crate) fn add_spare(&self, spare: Prepared) {
        lock(&self.requests.state).spares.push(spare);
        self.requests.changed.notify_all();
    }

    /// Frees entries on the background thread. If the last ones are still queued (the thread may be stuck in a sync), the caller
    /// frees these itself, so that the queue stays bounded.
    pub(crate) fn discard(&self, entries: Vec<Cached>) {
        if entries.is_empty() {
            return;
        }
        let mut state = lock(&self.requests.state);
        if state.discarded.is_empty() && !state.stop {
            state.discarded = entries;
            self.requests.changed.notify_all();
        }
    }

    /// Closes the files of removed segments on the background thread: closing frees their space, which takes tens of
    /// milliseconds for a long one.
    pub(crate) fn close(&self, segments: Vec<Segment>) {
        let mut state = lock(&self.requests.state);
        if !segments.is_empty() && !state.stop {
            state.removed.extend(segments);
            self.requests.changed.notify_all();
        }
    }

    /// Tells the thread of a flush.
    pub(crate) fn flushed(&self) {
        let mut state = lock(&self.requests.state);
        if !state.unsaved {
            state.unsaved = true;
            self.requests.changed.notify_all();
        }
    }

    /// Tells the thread that a segment is complete: the synced position is saved at once.
    pub(crate) fn rotated(&self) {
        let mut state = lock(&self.requests.state);
        state.unsaved = true;
        state.save_now = true;
        self.requests.changed.notify_all();
    }

    /// Ends the thread and waits for it.
    pub(crate) fn stop(&mut self) {
        lock(&self.requests.state).stop = true;
        self.requests.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop();
    }
}

fn run(files: &LogFiles, requests: &Requests) {
    let _ended = Ended(requests);
    let mut partial: Option<Prepared> = None;
    let mut seen = Position::default();
    let mut state = lock(&requests.state);
    while !state.stop {
        let can_help = state.urgent && state.wanted.is_some() && !state.spares.is_empty();
        // Before a new segment is made: it may need the space.
        let has_unused = !state.discarded.is_empty() || !state.removed.is_empty();
        if has_unused && !can_help {
            let unused = (std::mem::take(&mut state.discarded), state.removed.pop_front());
            drop(state);
            drop(unused);
            state = lock(&requests.state);
            continue;
        }
        let length = partial.as_ref().map_or(0, |prepared| prepared.length);
        // A purged file is ready at once: it need not be paced by the appends.
        let spare = partial.is_none() && !state.spares.is_empty();
        match state.wanted {
            Some(wanted) if state.urgent || spare || (!state.stalled && length < state.allowed) => {
                let urgent = state.urgent;
                if spare {
                    partial = state.spares.pop();
                }
                let length = partial.as_ref().map_or(0, |prepared| prepared.length);
                let allocated = state.large_appends || (urgent && wanted.saturating_sub(length) > STEP);
                drop(state);
                let step = match (urgent || allocated, spare) {
                    (true, _) => wanted,
                    (false, true) => length,
                    (false, false) => (length + STEP).min(wanted),
                };
                let result = prepare(files, partial.take(), step, allocated);
                state = lock(&requests.state);
                file_result(&mut state, &mut partial, result, urgent);
                requests.changed.notify_all();
            }
            _ if state.unsaved => {
                let mut rested = false;
                if !state.save_now {
                    let (guard, waited) = unpoisoned(requests.changed.wait_timeout(state, REST));
                    state = guard;
                    rested = waited.timed_out();
                }
                if let Some((sequence, file)) = &state.active {
                    files.check_there(*sequence, file.as_ref());
                }
                let synced = files.synced();
                if state.save_now || (rested && synced == seen && !state.stop) {
                    state.unsaved = false;
                    state.save_now = false;
                    drop(state);
                    // A failure has poisoned the store, and the next write says so.
                    let _ = files.save_state(|_| {});
                    state = lock(&requests.state);
                }
                seen = synced;
            }
            _ if !state.spares.is_empty() => {
                let (guard, waited) = unpoisoned(requests.changed.wait_timeout(state, requests.spares_idle));
                state = guard;
                if waited.timed_out() && !state.unsaved && !state.urgent {
                    let spares = std::mem::take(&mut state.spares);
                    drop(state);
                    spares.into_iter().for_each(|spare| files.wal.discard(&spare));
                    state = lock(&requests.state);
                }
            }
            _ => state = unpoisoned(requests.changed.wait(state)),
        }
    }
    for prepared in partial.iter().chain(state.ready.iter().flatten()) {
        files.wal.discard_if_new(prepared);
    }
}

/// Wakes the waiting callers when the thread ends, also by a panic.
struct Ended<'a>(&'a Requests);

impl Drop for Ended<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).stop = true;
        self.0.changed.notify_all();
    }
}

fn prepare(files: &LogFiles, partial: Option<Prepared>, length: u64, allocated: bool) -> Result<Prepared> {
    let mut prepared = match partial {
        Some(prepared) => prepared,
        None => files.wal.begin_prepared()?,
    };
    if allocated {
        files.wal.allocate_prepared(&mut prepared, length)?;
    } else {
        files.wal.extend_prepared(&mut prepared, length)?;
    }
    Ok(prepared)
}

fn file_result(state: &mut State, partial: &mut Option<Prepared>, result: Result<Prepared>, urgent: bool) {
    state.is_full = matches!(result, Err(Error::NoSpace { .. }));
    match result {
        Ok(prepared) if state.wanted.is_some_and(|wanted| prepared.length >= wanted) => {
            state.wanted = None;
            state.stalled = false;
            state.ready = Some(Ok(prepared));
        }
        Ok(prepared) => *partial = Some(prepared),
        // The waiting append gets the error. If none waits, the next one that does starts over.
        Err(error) if urgent => {
            state.wanted = None;
            state.ready = Some(Err(error));
        }
        Err(_) => state.stalled = true,
    }
}
