//! Decides when to take a snapshot, and builds or installs it. Runs on the apply thread.
//!
//! A state machine that offers views keeps applying entries while another thread writes the snapshot. Any other state
//! machine is blocked until the snapshot is written. Consensus decides which log entries to purge afterwards.

mod checkpoints;

use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use d_engine_core::{Entry, EntryKind, Error, LogId, LogStore, Membership, SnapshotView, StateMachine};
use d_engine_kv::INSTALL_IN_PLACE_BYTES;
use d_engine_raft::{Input, Rejection};
use tokio::runtime::Handle;

use crate::apply::last_applied::{generate_snapshot, install_snapshot, stands_for};
use crate::apply::machine::is_data_on_disk;
use crate::apply::{ApplyJob, ApplyQueue};
use crate::damage::is_disk_full;
use crate::event_loop::{EventLoop, Freshness, Refusal, ReplySender};
use crate::host::memory;
use crate::metrics::Work;
use crate::snapshots::store::room::Job;
use crate::snapshots::store::{Configuration, SnapshotStore};
use crate::space::budget::Size;
use crate::space::log_sizes::LogSizes;
use crate::util::clock::milliseconds;
use crate::util::threads::{catch, spawn};
use crate::{Compression, SnapshotSection};

/// The delay before the next automatic snapshot after a failed build.
const RETRY: Duration = Duration::from_secs(10);
/// The same delay if there was no room. Asking the budget again writes nothing.
const ROOM_RETRY: Duration = Duration::from_secs(1);

/// How long a periodic snapshot waits after a start, so that readers of the committed log can take their holds first.
const START_DELAY: Duration = Duration::from_secs(1);

/// The most disk space that an entry is expected to waste. The file log starts a new page after each fsync.
const PADDING_BYTES_MAX: u64 = 4096;

/// The outcome of a snapshot build.
pub(crate) struct Built {
    /// `None` for the flush that precedes a checkpoint.
    at: Option<LogId>,
    result: Result<(), Error>,
}

/// A log position and the configuration in effect there.
#[derive(Clone, Default)]
pub(crate) struct Label {
    pub(crate) at: LogId,
    pub(crate) configuration: Option<Arc<Configuration>>,
}

/// Builds and installs the snapshots of this node's state.
pub(crate) struct Snapshots {
    pub(crate) node: u64,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) store: Arc<SnapshotStore>,
    pub(crate) policy: SnapshotSection,
    pub(crate) runtime: Handle,
    /// Where a finished build is reported.
    pub(crate) queue: Arc<ApplyQueue>,
    /// Notifies consensus of a new snapshot directly, because the apply thread may be waiting for the space that a purge frees.
    pub(crate) events: Weak<EventLoop>,
    pub(crate) progress: Progress,
    pub(crate) work: Arc<Work>,
}

/// The progress of the state since the last snapshot.
pub(crate) struct Progress {
    /// The last applied command. Snapshots are labelled with it, because the state machine sees no other entries.
    label: Label,
    /// The value of `label` once the current chunk is applied.
    next_label: Label,
    newest_configuration: Option<Arc<Configuration>>,
    /// The disk space of the entries that were applied since the last snapshot, in this run.
    bytes: u64,
    /// The part of `bytes` that the latest build covers.
    covered_bytes: u64,
    /// The latest entries, which count with their encoded length until the log has measured them.
    unmeasured: Option<Unmeasured>,
    /// Whether the log reports its disk space, once it has been asked.
    is_log_measurable: Option<bool>,
    /// Whether the number of entries between snapshots grows with the state.
    scales_entries: bool,
    /// The last entry that an earlier run has applied. A background task measures those that follow the last snapshot.
    restored: u64,
    sizes: Arc<LogSizes>,
    /// The size of the latest entries, which `sizes` does not include yet.
    span_bytes: u64,
    /// The index, size and time of the last snapshot. If it was taken in an earlier run, it had `last_age` at `last_made`.
    last_at: u64,
    last_size: u64,
    last_made: Instant,
    last_age: Duration,
    building: Option<JoinHandle<()>>,
    /// The callers that requested a snapshot before the current build began.
    served: Vec<ReplySender<LogId>>,
    /// The requests since then. Those that it does not satisfy share the next build.
    waiting: Vec<Request>,
    not_before: Option<Instant>,
    /// The last build did not fit.
    lacks_room: bool,
    is_supported: bool,
    /// A snapshot is due regardless of the thresholds.
    is_wanted: bool,
    /// When the last checkpoint was measured.
    measured_at: Instant,
    /// When an ordinary snapshot was last needed instead.
    demanded_at: Instant,
}

struct Request {
    /// The entry that the snapshot must include.
    index: u64,
    reply: ReplySender<LogId>,
}

struct Unmeasured {
    first: u64,
    last: u64,
    encoded_bytes: u64,
}

impl Progress {
    /// The progress of a starting node, whose last applied command is `label`.
    pub(crate) fn new(label: Label, store: &SnapshotStore, scales_entries: bool) -> Self {
        let last = store.newest();
        let sizes = LogSizes::default();
        sizes.push(label.at.index, 0);
        Self {
            restored: label.at.index,
            sizes: Arc::new(sizes),
            span_bytes: 0,
            last_age: store.age(),
            next_label: label.clone(),
            newest_configuration: label.configuration.clone(),
            label,
            bytes: 0,
            covered_bytes: 0,
            unmeasured: None,
            is_log_measurable: None,
            scales_entries,
            last_at: last.as_ref().map_or(0, |record| record.at().index),
            last_size: last.map_or(0, |record| record.metadata.size),
            last_made: Instant::now(),
            building: None,
            served: Vec::new(),
            waiting: Vec::new(),
            not_before: None,
            lacks_room: false,
            is_supported: true,
            is_wanted: false,
            measured_at: Instant::now(),
            demanded_at: Instant::now(),
        }
    }

    /// The sizes of the applied entries. The first span ends at the last entry that an earlier run has applied, and starts out empty.
    pub(crate) fn sizes(&self) -> (Arc<LogSizes>, u64) {
        (Arc::clone(&self.sizes), self.restored)
    }

    /// The disk space of the entries that were applied since the last snapshot.
    fn bytes(&self) -> u64 {
        self.bytes + if self.restored > self.last_at { self.sizes.bytes_of(self.restored) } else { 0 }
    }

    fn count(&mut self, entry: &Entry) {
        let len = entry.encoded_len() as u64;
        let unmeasured = self.unmeasured.get_or_insert(Unmeasured { first: entry.index, last: 0, encoded_bytes: 0 });
        (unmeasured.last, unmeasured.encoded_bytes) = (entry.index, unmeasured.encoded_bytes + len);
        self.add(entry.index, len);
    }

    /// Adds what the latest entries occupy beyond their encoded length. Only the apply thread may call the log.
    fn measure(&mut self, log: &dyn LogStore) {
        if self.is_log_measurable.is_none() {
            let restored_bytes = log.disk_bytes(self.last_at + 1..=self.restored);
            self.sizes.raise(self.restored, restored_bytes.unwrap_or(0));
            self.is_log_measurable = Some(restored_bytes.is_some());
        }
        if let Some(Unmeasured { first, last, encoded_bytes }) = self.unmeasured.take()
            && let Some(bytes) = log.disk_bytes(first..=last)
        {
            self.add(last, bytes.saturating_sub(encoded_bytes));
        }
    }

    /// The most that [`measure`](Self::measure) is expected to add.
    fn unmeasured_bytes_max(&self) -> u64 {
        let unmeasured = self.unmeasured.as_ref().filter(|_| self.is_log_measurable == Some(true));
        unmeasured.map_or(0, |it| (it.last + 1).saturating_sub(it.first).saturating_mul(PADDING_BYTES_MAX))
    }

    fn add(&mut self, last: u64, bytes: u64) {
        (self.bytes, self.span_bytes) = (self.bytes + bytes, self.span_bytes + bytes);
        if self.span_bytes >= LogSizes::SPAN_BYTES {
            self.sizes.push(last, std::mem::take(&mut self.span_bytes));
        }
    }

    fn is_behind(&self) -> bool {
        self.label.at.index > self.last_at
    }
}

impl Snapshots {
    /// The cluster of the entries seen so far, or 0.
    pub(crate) fn cluster(&self) -> u128 {
        self.progress.newest_configuration.as_ref().map_or(0, |configuration| configuration.membership.cluster)
    }

    /// Records committed entries that are about to be applied, in log order.
    pub(crate) fn see(&mut self, entries: &[Entry]) {
        let progress = &mut self.progress;
        let mut is_moved = false;
        for entry in entries {
            progress.count(entry);
            match entry.kind {
                EntryKind::Noop => {}
                EntryKind::Command => {
                    progress.next_label.at = entry.id();
                    is_moved = true;
                }
                EntryKind::Membership => {
                    // The commands before this entry belong to the old configuration.
                    if std::mem::take(&mut is_moved) {
                        progress.next_label.configuration.clone_from(&progress.newest_configuration);
                    }
                    match Membership::decode(&entry.data) {
                        Ok(membership) => {
                            self.machine.set_cluster(membership.cluster);
                            let configuration = Configuration { index: entry.index, membership };
                            progress.newest_configuration = Some(Arc::new(configuration));
                        }
                        Err(error) => tracing::error!(%error, index = entry.index, "cannot decode a membership entry"),
                    }
                }
            }
        }
        if is_moved {
            progress.next_label.configuration.clone_from(&progress.newest_configuration);
        }
    }

    /// Records that the entries passed to `see` have been applied.
    pub(crate) fn applied(&mut self) {
        self.progress.label = self.progress.next_label.clone();
    }

    pub(super) fn last_command(&self) -> LogId {
        self.progress.label.at
    }

    /// The time until [`maybe_begin`](Snapshots::maybe_begin) must be called again, even if nothing is applied.
    pub(crate) fn due_in(&self) -> Option<Duration> {
        let progress = &self.progress;
        if progress.building.is_some() || !progress.is_supported || !progress.is_behind() {
            return None;
        }
        let interval = (self.policy.interval_s > 0).then(|| Duration::from_secs(self.policy.interval_s));
        let left = interval?.saturating_sub(progress.last_age).max(START_DELAY);
        let at = progress.last_made.checked_add(left)?.max(progress.not_before.unwrap_or(progress.last_made));
        Some(at.saturating_duration_since(Instant::now()))
    }

    /// Begins a snapshot if one is due, or a caller waits for one.
    pub(crate) fn maybe_begin(&mut self, log: &dyn LogStore, events: &EventLoop) {
        self.progress.measure(log);
        self.answer_waiting();
        let is_requested = !self.is_building() && !self.progress.waiting.is_empty();
        if is_requested || self.is_due() || self.is_checkpoint_due() {
            self.begin(events);
        }
    }

    /// Whether a snapshot is due, or may turn out to be once the latest entries are measured.
    pub(crate) fn is_due(&self) -> bool {
        let progress = &self.progress;
        let is_free = progress.building.is_none() && progress.is_supported && progress.is_behind();
        if !is_free || progress.not_before.is_some_and(|at| Instant::now() < at) {
            return false;
        }
        let entries = progress.label.at.index - progress.last_at;
        let entries_max = self.policy.entries_after(progress.last_size, progress.scales_entries);
        let bytes = progress.bytes().saturating_add(progress.unmeasured_bytes_max());
        let is_long = entries >= entries_max || bytes >= self.policy.bytes.max(progress.last_size);
        is_long || progress.is_wanted || self.due_in().is_some_and(|time| time.is_zero())
    }

    /// Makes a snapshot due, unless the last one includes every applied entry.
    pub(crate) fn begin_soon(&mut self) {
        self.progress.is_wanted = self.progress.is_behind();
    }

    pub(crate) fn last_size(&self) -> u64 {
        self.progress.last_size
    }

    pub(crate) fn is_building(&self) -> bool {
        self.progress.building.is_some()
    }

    /// Whether applying must wait for the build. Its view retains all data that is overwritten meanwhile, up to a second copy.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        let data_bytes = || self.machine.key_value_counts()?.memory_bytes;
        self.progress.building.as_ref().is_some_and(|thread| !thread.is_finished())
            && data_bytes().is_some_and(|bytes| memory::is_above(memory::PAUSE_PERCENT, bytes))
    }

    /// Blocks while [`is_short_of_memory`](Snapshots::is_short_of_memory).
    pub(crate) fn wait_for_memory(&self) {
        if !self.is_short_of_memory() {
            return;
        }
        // Free memory that the allocator retains would look used.
        d_engine_core::release_free_memory();
        while self.is_short_of_memory() {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Queues a request until [`maybe_begin`](Self::maybe_begin), so that all requests in a batch of jobs share one build.
    pub(crate) fn request(&mut self, freshness: Freshness, reply: ReplySender<LogId>) {
        let index = match freshness {
            Freshness::Current => self.progress.label.at.index,
            Freshness::Any => 0,
        };
        self.progress.waiting.push(Request { index, reply });
    }

    /// Drops the requests whose callers have gone, and replies to those that need no further build.
    fn answer_waiting(&mut self) {
        let progress = &mut self.progress;
        progress.waiting.retain(|request| !request.reply.is_closed());
        // A build in progress may replace the newest snapshot with a checkpoint before the caller has opened it.
        if progress.waiting.is_empty() || progress.building.is_some() {
            return;
        }
        // The last snapshot may have been discarded as damaged.
        let last = self.store.newest().map(|record| record.at()).filter(|at| at.index >= progress.last_at);
        let usable = last.filter(|_| !(self.store.is_portable_demanded() && self.store.has_checkpoint()));
        for request in std::mem::take(&mut progress.waiting) {
            match usable {
                Some(at) if at.index >= request.index => request.reply.send(Ok(at)),
                _ if progress.label.at.index > 0 => progress.waiting.push(request),
                _ => {
                    let why = "cannot take a snapshot: no entries have been applied yet";
                    request.reply.send(Err(unavailable(why.into())));
                }
            }
        }
    }

    /// Fails the waiting requests of a replica that has failed.
    pub(crate) fn refuse_waiting(&mut self, why: &str) {
        for request in self.progress.waiting.drain(..) {
            request.reply.send(Err(Refusal::Unknown(why.to_owned())));
        }
    }

    fn begin(&mut self, events: &EventLoop) {
        if !self.takes_checkpoints() || self.flush_on_thread().is_err() {
            self.build(events);
        }
    }

    fn build(&mut self, events: &EventLoop) {
        self.progress.covered_bytes = self.progress.bytes;
        let label = self.progress.label.clone();
        let waiting = std::mem::take(&mut self.progress.waiting);
        self.progress.served.extend(waiting.into_iter().map(|request| request.reply));
        // Taking a snapshot does not change the state, and every replica would panic in the same way, so the node continues.
        let result = catch(|| {
            if self.takes_checkpoints() && self.checkpoint(label.clone())? {
                return Ok(false);
            }
            match self.machine.begin_snapshot()? {
                Some(view) => self.write_on_thread(view, label.clone()).map(|()| false),
                None => self.write_now(label.clone()).map(|()| true),
            }
        });
        let result = result.map_err(|panic| panic.for_caller(self.machine.is_key_value()));
        match result.unwrap_or_else(|what| Err(Error::backend(format!("the state machine panicked: {what}")))) {
            Ok(false) => {}
            Ok(true) => {
                events.report(Input::SnapshotMade { last_included: label.at });
                self.built(Built { at: Some(label.at), result: Ok(()) }, events);
            }
            Err(error) => self.built(Built { at: Some(label.at), result: Err(error) }, events),
        }
    }

    /// Writes the view's contents on a background thread.
    fn write_on_thread(&mut self, view: Box<dyn SnapshotView>, label: Label) -> Result<(), Error> {
        let at = label.at;
        if !stands_for(&*self.machine, view.last_applied(), at) {
            return Err(Error::invalid(format!(
                "the state machine's snapshot view is at entry {}, but the last applied entry is {at}",
                view.last_applied()
            )));
        }
        let (store, machine) = (Arc::clone(&self.store), Arc::clone(&self.machine));
        let job = self.job();
        self.on_thread(Some(at), move || {
            let is_hashed = view.hashes_whole_file();
            let sum = store.with_room(job, || {
                flush_data_on_disk(&*machine);
                store.build(machine.is_key_value(), |dir| view.write(dir))
            })?;
            store.keep_built(at, configuration_of(&label)?, sum, is_hashed.then_some(sum))?;
            Ok(())
        })
    }

    /// Runs a step of a build in the background. `at` is set if the step completes the snapshot.
    fn on_thread(
        &mut self,
        at: Option<LogId>,
        step: impl FnOnce() -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let (queue, panicked, events) = (Arc::clone(&self.queue), Arc::clone(&self.queue), Weak::clone(&self.events));
        let report = move |queue: &ApplyQueue, result| {
            // The queue is closed only at shutdown, when the result no longer matters.
            let _ = queue.push(ApplyJob::Built(Built { at, result }));
        };
        let write = move || {
            let result = step();
            if let Some((events, last_included)) = events.upgrade().zip(at).filter(|_| result.is_ok()) {
                events.report(Input::SnapshotMade { last_included });
            }
            report(&queue, result);
        };
        let thread = spawn(format!("d-engine-{}-snapshot", self.node), write, move |why| {
            report(&panicked, Err(Error::backend(why)));
        })
        .map_err(|source| Error::io("starting the snapshot thread", source))?;
        self.progress.building = Some(thread);
        Ok(())
    }

    /// Writes the current state on this thread. No entries are applied meanwhile.
    fn write_now(&self, label: Label) -> Result<(), Error> {
        let sum = self.store.with_room(self.job(), || {
            flush_data_on_disk(&*self.machine);
            self.store.build(self.machine.is_key_value(), |dir| {
                self.runtime.block_on(generate_snapshot(&*self.machine, dir, label.at))
            })
        })?;
        self.store.keep_built(label.at, configuration_of(&label)?, sum, None)?;
        Ok(())
    }

    /// Describes a snapshot of the current state. For a custom state machine, the last one is the only hint at its size.
    fn job(&self) -> Job {
        Job::Build(match self.machine.key_value_counts() {
            Some(counts) => Size::of_state(&counts, self.policy.compression != Compression::None),
            None => Size { data: self.progress.last_size, ..Size::default() },
        })
    }

    /// Like [`built`](Self::built) for a replica that has failed, whose state must not become a snapshot.
    pub(crate) fn built_after_failure(&mut self, built: Built, events: &EventLoop) {
        if built.at.is_some() { self.built(built, events) } else { self.finish() }
    }

    /// Handles the outcome of a build.
    pub(crate) fn built(&mut self, built: Built, events: &EventLoop) {
        let Built { at, result } = built;
        // The thread is about to exit. If it panicked, `result` already reports that.
        self.finish();
        // If the flush has failed, the checkpoint's own flush reports that.
        let Some(at) = at else { return self.build(events) };
        let served = std::mem::take(&mut self.progress.served);
        let lacks_room = result.as_ref().is_err_and(is_disk_full);
        let was_waiting = std::mem::replace(&mut self.progress.lacks_room, lacks_room) && lacks_room;
        self.store.note_failure(result.as_ref().err());
        match result {
            Ok(()) => {
                tracing::info!(node = self.node, index = at.index, "snapshot saved");
                self.work.snapshots_made.add(1);
                self.made(at);
                served.into_iter().for_each(|reply| reply.send(Ok(at)));
            }
            Err(error) => {
                self.store.abandon_build();
                self.progress.is_supported = !matches!(error, Error::Unsupported { .. });
                self.progress.not_before = Instant::now().checked_add(if lacks_room { ROOM_RETRY } else { RETRY });
                // A node that is short of space needs the purge, even if the caller has gone.
                self.progress.is_wanted |= lacks_room && !self.policy.checkpoints;
                // The node keeps running, and its log grows until a snapshot succeeds.
                if !was_waiting {
                    tracing::warn!(node = self.node, %error, "failed to take a snapshot");
                }
                let why = format!("failed to take a snapshot: {error}");
                served.into_iter().for_each(|reply| reply.send(Err(unavailable(why.clone()))));
            }
        }
    }

    fn made(&mut self, at: LogId) {
        let progress = &mut self.progress;
        // A build may be reported after a newer snapshot was installed.
        (progress.last_at, progress.last_made) = (progress.last_at.max(at.index), Instant::now());
        // The entries that were applied during the build stay in the log.
        let covered_bytes = std::mem::take(&mut progress.covered_bytes);
        progress.bytes = if progress.is_behind() { progress.bytes.saturating_sub(covered_bytes) } else { 0 };
        (progress.not_before, progress.is_wanted, progress.last_age) = (None, false, Duration::ZERO);
        progress.last_size = self.store.newest().map_or(0, |record| record.metadata.size);
    }

    /// Loads the received snapshot that is marked for installation into the state machine.
    pub(crate) fn install(&mut self, at: LogId) -> Result<(), Error> {
        let marked = self.store.marked().filter(|(record, _)| record.at() == at);
        let (record, path) =
            marked.ok_or_else(|| Error::invalid(format!("no snapshot for entry {at} has been received")))?;
        let begun = Instant::now();
        let memory_bytes = self.machine.key_value_counts().and_then(|counts| counts.memory_bytes);
        let is_in_place = memory_bytes > Some(INSTALL_IN_PLACE_BYTES);
        if is_in_place && let Some(thread) = &self.progress.building {
            // Its view would keep the old state in memory. `built` joins the thread.
            while !thread.is_finished() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        self.machine.set_cluster(record.metadata.cluster);
        let job = self.store.installation(record.metadata.size, self.machine.key_value_counts());
        self.store.with_room(job, || {
            let _loading = is_in_place.then(|| self.store.begin_loading());
            self.runtime.block_on(install_snapshot(&*self.machine, &record.metadata, path))
        })?;
        self.store.installed(at);
        let installing_ms = milliseconds(begun.elapsed());
        tracing::info!(node = self.node, index = at.index, installing_ms, "the received snapshot is installed");
        // A received snapshot does not record the index of its configuration, so use its last included index.
        let configuration = Configuration { index: at.index, membership: record.metadata.membership.clone() };
        let label = Label { at, configuration: Some(Arc::new(configuration)) };
        self.progress.newest_configuration.clone_from(&label.configuration);
        (self.progress.label, self.progress.next_label) = (label.clone(), label);
        self.made(at);
        self.progress.last_size = record.metadata.size;
        Ok(())
    }

    /// Waits for the build in progress.
    pub(crate) fn finish(&mut self) {
        if let Some(thread) = self.progress.building.take() {
            let _ = thread.join();
        }
    }
}

/// Flushes a key-value store that keeps its data on disk, which is cheap. If a crash left it behind the purged log, the next start would
/// need the time and the space to restore all of it from the snapshot. The flush comes first, because the snapshot may leave no room for it.
fn flush_data_on_disk(machine: &dyn StateMachine) {
    if is_data_on_disk(machine)
        && let Err(error) = machine.release_space()
    {
        tracing::warn!(%error, "failed to flush the key-value store for a snapshot");
    }
}

fn configuration_of(label: &Label) -> Result<&Configuration, Error> {
    let configuration = label.configuration.as_deref();
    configuration.ok_or_else(|| Error::invalid(format!("the membership as of entry {} is unknown", label.at)))
}

fn unavailable(why: String) -> Refusal {
    Refusal::Rejected(Rejection::Unavailable { why })
}
