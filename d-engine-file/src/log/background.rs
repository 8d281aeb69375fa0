//! The background thread of the log.
//!
//! * It prepares the next segment in advance: it recycles a purged one, or zero-fills a new file in step with the
//!   appends.
//! * It saves the synced position in the state file 50 to 100 ms after the last flush.
//! * It checks that the active segment's file has not been deleted.
//! * It frees entries evicted from the cache, and closes the files of removed segments.
//! * It removes the spare files of an idle log, and the prepared files that the free space no longer allows.
//!
//! The log store owns and joins it. It never writes to a file that has the name of a segment.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use d_engine_core::sync::{lock, unpoisoned};
use d_engine_core::{Error, Result};

use crate::format::segment::Position;
use crate::log::allowance::Allowance;
use crate::log::cache::Cached;
use crate::log::files::LogFiles;
use crate::log::index::Segment;
use crate::log::wal::{Prepared, STEP, WalDir};
use crate::vfs::VfsFile;

/// The synced position is checked at this interval, and saved in the state file once it has not changed between two checks.
const REST: Duration = Duration::from_millis(50);

/// The interval at which prepared files are compared with the free space.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// When appends are at least this large, the next segment is allocated instead of zero-filled. Zero-filling would
/// double the bytes written, while the journal commit on first use of an allocated extent is cheap compared with such a
/// large write.
const LARGE: u64 = 512 << 10;

/// A removed segment is freed in steps of this size, with [`FREE_PAUSE`] between them. On a file system that discards freed
/// blocks, freeing a whole segment at once stalls every fsync for hundreds of milliseconds.
const FREE_STEP: u64 = 4 << 20;
const FREE_PAUSE: Duration = Duration::from_millis(5);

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
    /// How much of that length may be prepared so far.
    allowed: u64,
    /// An append is waiting for the segment.
    urgent: bool,
    /// Appends are large, so the rest of the segment is allocated in one step instead of zero-filled.
    large_appends: bool,
    /// Preparation failed, and is retried only when an append is waiting.
    stalled: bool,
    ready: Option<Result<Prepared>>,
    /// Files of purged segments, which are recycled before a new file is created.
    spares: Vec<Prepared>,
    /// The last attempt ran out of space, so purged segments are removed instead of recycled.
    is_full: bool,
    /// When the prepared files were last compared with the free space. `None` makes that due.
    reviewed_at: Option<Instant>,
    /// The state file lacks the position of the last flush.
    unsaved: bool,
    /// The position is saved without waiting for a pause in the flushes.
    save_now: bool,
    /// Entries to be freed.
    discarded: Vec<Cached>,
    /// Removed segments whose files are to be closed.
    removed: VecDeque<Segment>,
    /// The sequence number and file of the active segment. No other segment is held here, because a purged file can be
    /// recycled only when it has no other references.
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

    /// Requests a segment of `length` bytes, or less if space is low. [`Background::allow`] paces its preparation.
    pub(crate) fn request(&self, length: u64) {
        let length = length.min(Allowance::of(&self.wal).length_max());
        let mut state = lock(&self.requests.state);
        if state.wanted.is_none() && state.ready.is_none() {
            state.wanted = Some(length);
            state.allowed = 0;
            self.requests.changed.notify_all();
        }
    }

    /// Allows preparation to continue up to `length` bytes, after an append of `appended` bytes.
    pub(crate) fn allow(&self, length: u64, appended: u64) {
        let mut state = lock(&self.requests.state);
        state.large_appends = appended >= LARGE;
        if state.allowed < length {
            state.allowed = length;
            self.requests.changed.notify_all();
        }
    }

    /// Waits for the prepared segment, which has the requested length or `length` bytes, whichever is larger.
    ///
    /// # Errors
    /// `NoSpace` or `Io`. Nothing has changed, and the next call retries.
    pub(crate) fn take(&self, length: u64) -> Result<Prepared> {
        self.wait_for(|requested| requested.max(length))
    }

    /// Like [`Background::take`], but accepts a shorter segment of at least `length` bytes, because zero-filling a
    /// whole segment would take too long.
    ///
    /// # Errors
    /// The same as [`Background::take`].
    pub(crate) fn take_short(&self, length: u64) -> Result<Prepared> {
        // This may be the purge that ends a shortage, and an active segment cannot be given back.
        let allowance = Allowance::of(&self.wal);
        let mut state = lock(&self.requests.state);
        state.reviewed_at = None;
        let excess = state.take_excess_ready(allowance);
        drop(state);
        excess.into_iter().for_each(|prepared| self.wal.discard(&prepared));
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
    pub(crate) fn give_back(&self, mut prepared: Prepared) {
        // It may hold the seal of the failed attempt.
        prepared.is_zero_filled = false;
        lock(&self.requests.state).ready = Some(Ok(prepared));
    }

    /// Removes all prepared files to free their space. Returns false if there were none.
    pub(crate) fn give_up_prepared(&self) -> bool {
        let mut state = lock(&self.requests.state);
        let ready = state.ready.take_if(|ready| ready.is_ok()).and_then(Result::ok);
        let prepared: Vec<Prepared> = state.spares.drain(..).chain(ready).collect();
        state.is_full = true;
        drop(state);
        prepared.iter().for_each(|prepared| self.wal.discard(prepared));
        !prepared.is_empty()
    }

    /// Records the new active segment.
    pub(crate) fn began(&self, sequence: u64, file: &Arc<dyn VfsFile>) {
        lock(&self.requests.state).active = Some((sequence, Arc::clone(file)));
    }

    /// Whether a purged segment is worth keeping.
    pub(crate) fn wants_spare(&self) -> bool {
        let state = lock(&self.requests.state);
        !state.is_full && state.spares.len() < self.requests.spares_max
    }

    pub(crate) fn add_spare(&self, spare: Prepared) {
        let mut state = lock(&self.requests.state);
        state.spares.push(spare);
        state.reviewed_at = None;
        self.requests.changed.notify_all();
    }

    /// Frees entries on the background thread. If the previous ones are still queued (the thread may be stuck in an
    /// fsync), the caller frees these itself, so that the queue stays bounded.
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

    /// Closes the files of removed segments on the background thread. Closing frees their space, which takes tens of
    /// milliseconds for a large file.
    pub(crate) fn close(&self, segments: Vec<Segment>) {
        let mut state = lock(&self.requests.state);
        if !segments.is_empty() && !state.stop {
            state.removed.extend(segments);
            self.requests.changed.notify_all();
        }
    }

    /// Notifies the thread of a flush.
    pub(crate) fn flushed(&self) {
        let mut state = lock(&self.requests.state);
        if !state.unsaved {
            state.unsaved = true;
            self.requests.changed.notify_all();
        }
    }

    /// Notifies the thread that a segment is complete, so that it saves the synced position immediately.
    pub(crate) fn rotated(&self) {
        let mut state = lock(&self.requests.state);
        state.unsaved = true;
        state.save_now = true;
        self.requests.changed.notify_all();
    }

    /// Stops the thread and joins it.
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

impl State {
    fn take_excess_ready(&mut self, allowance: Allowance) -> Option<Prepared> {
        self.ready.take_if(|ready| ready.as_ref().is_ok_and(|ready| allowance.is_exceeded_by(ready)))?.ok()
    }
}

/// Returns the segment if more of it is left to free. A file that a reader still holds is freed when the reader closes it.
fn free_one_step(mut segment: Segment) -> Option<Segment> {
    let has_more = Arc::get_mut(&mut segment.file)?.free_tail(FREE_STEP).unwrap_or(false);
    has_more.then(|| {
        std::thread::sleep(FREE_PAUSE);
        segment
    })
}

fn run(files: &LogFiles, requests: &Requests) {
    let _ended = Ended(requests);
    let mut partial: Option<Prepared> = None;
    let mut seen = Position::default();
    let mut state = lock(&requests.state);
    while !state.stop {
        if state.reviewed_at.is_none_or(|at| at.elapsed() >= REVIEW_INTERVAL) {
            state.reviewed_at = Some(Instant::now());
            drop(state);
            remove_excess(files, requests, &mut partial);
            state = lock(&requests.state);
            // Not `continue`: on a slow disk, the next review would be due already.
            if state.stop {
                break;
            }
        }
        let can_help = state.urgent && state.wanted.is_some() && !state.spares.is_empty();
        // Release these first, because a new segment may need their space.
        let has_unused = !state.discarded.is_empty() || !state.removed.is_empty();
        if has_unused && !can_help {
            let (discarded, removed) = (std::mem::take(&mut state.discarded), state.removed.pop_front());
            let has_time = !state.urgent && !state.stalled && !state.save_now;
            drop(state);
            drop(discarded);
            let unfinished = removed.filter(|_| has_time).and_then(free_one_step);
            state = lock(&requests.state);
            if let Some(segment) = unfinished {
                state.removed.push_front(segment);
            }
            continue;
        }
        let length = partial.as_ref().map_or(0, |prepared| prepared.length);
        // A recycled file is ready immediately, so it needs no pacing.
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
                    // A failure poisons the store, so the next write reports it.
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
            _ if partial
                .iter()
                .chain(state.ready.iter().flatten())
                .any(|it| Allowance::SMALLEST.is_exceeded_by(it)) =>
            {
                state = unpoisoned(requests.changed.wait_timeout(state, REVIEW_INTERVAL)).0;
            }
            _ => state = unpoisoned(requests.changed.wait(state)),
        }
    }
    for prepared in partial.iter().chain(state.ready.iter().flatten()) {
        files.wal.discard_if_new(prepared);
    }
}

/// Removes the prepared files that the free space no longer allows, and shortens the next segment.
fn remove_excess(files: &LogFiles, requests: &Requests, partial: &mut Option<Prepared>) {
    let allowance = Allowance::of(&files.wal);
    let mut state = lock(&requests.state);
    let mut excess: Vec<_> = state.spares.extract_if(.., |spare| !allowance.keeps_spare(spare)).collect();
    excess.extend(partial.take_if(|partial| allowance.is_exceeded_by(partial)));
    // An append that is waiting may need a longer segment.
    if !state.urgent {
        let ready = state.take_excess_ready(allowance);
        let wanted = state.wanted.or(ready.as_ref().map(|ready| ready.length));
        state.wanted = wanted.map(|length| length.min(allowance.length_max()));
        excess.extend(ready);
    }
    drop(state);
    excess.into_iter().for_each(|prepared| files.wal.discard(&prepared));
}

/// Wakes the waiting callers when the thread exits, even if it panics.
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
        // The waiting append gets the error. If none is waiting, the next one that has to wait starts over.
        Err(error) if urgent => {
            state.wanted = None;
            state.ready = Some(Err(error));
        }
        Err(_) => state.stalled = true,
    }
}
