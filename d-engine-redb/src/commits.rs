//! Commits the recent writes while further writes continue.
//!
//! A commit freezes the buffer, and writes go to a second one. If they arrive faster than commits complete, each is delayed a little,
//! so that none has to wait for a whole commit.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, RwLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use d_engine_core::{Error, Result, WriteBatch};

use crate::bloat::Bloat;
use crate::changed::Changed;
use crate::directory::Directory;
use crate::hidden::HiddenRuns;
use crate::layers::Layers;
use crate::recent::{AMPLE_SPACE, Recent};
use crate::tree::Tree;
use crate::unpoisoned;

/// During a commit, writes are delayed from the first of these fullnesses, and blocked from the second.
const DELAYED_FROM: f64 = 0.25;
const BLOCKED_FROM: f64 = 2.0;
/// A background commit stops pausing when the second buffer is this full, or as soon as a caller waits.
const HURRIED_FROM: f64 = 0.75;

/// The layers of a store, and the commit in progress.
pub(crate) struct Commits {
    current: RwLock<Arc<Layers>>,
    /// Serializes writes, and changes to `current`.
    state: Mutex<State>,
    ended: Condvar,
    /// The size of a full buffer.
    bytes_max: usize,
    pub(crate) bloat: Bloat,
    // Declared last, so that the database closes while the directory is locked.
    pub(crate) directory: Directory,
}

#[derive(Default)]
struct State {
    /// The start of the commit in progress, and the fullness of its buffer.
    running: Option<(Instant, f64)>,
    completed: u64,
    exclusive_waiters: usize,
    /// How long the latest commit of a full buffer took, without its pauses.
    pace: Duration,
    thread: Option<JoinHandle<()>>,
    /// The first failure after which the contents of the disk are unknown.
    failure: Option<String>,
    /// That failure, until a caller has received it.
    unreported: Option<Error>,
    /// Present while a copy of the store follows the writes.
    changed: Option<Changed>,
}

impl Commits {
    pub(crate) fn new(tree: Tree, directory: Directory, bytes_max: usize) -> Arc<Self> {
        let current = RwLock::new(Arc::new(Layers::on(tree)));
        let bloat = Bloat::default();
        bloat.measure(&directory);
        Arc::new(Self { current, state: Mutex::default(), ended: Condvar::new(), bytes_max, bloat, directory })
    }

    pub(crate) fn current(&self) -> Arc<Layers> {
        Arc::clone(&*unpoisoned(self.current.read()))
    }

    pub(crate) fn write(self: &Arc<Self>, batch: WriteBatch) -> Result<()> {
        let mut writer = self.writer()?;
        if self.fullness() >= HURRIED_FROM {
            self.directory.pauses.allow(false);
        }
        while let Some(delay) = writer.state.delay(self.fullness()) {
            writer = writer.wait(delay)?;
        }
        // The space is checked before the batch is added, so that a full disk leaves the store unchanged.
        if writer.state.running.is_none() && writer.state.exclusive_waiters == 0 && self.fullness() >= 1.0 {
            match writer.freeze_in_steps() {
                Ok(_) => {
                    self.directory.pauses.allow(true);
                    self.commit_in_background(&mut writer);
                    writer.check()?;
                }
                // This batch may be the delete that makes room.
                Err(Error::NoSpace { .. }) if !unpoisoned(self.current().recent.read()).is_overfull() => {}
                Err(error) => return Err(error),
            }
        }
        writer.state.changed.take_if(|changed| !changed.add(&batch));
        unpoisoned(self.current().recent.write()).add(batch);
        Ok(())
    }

    /// Starts a commit early if buffered deletions slow the scans down. The next write reports a failure.
    pub(crate) fn relieve_scans(self: &Arc<Self>) {
        let is_due = unpoisoned(self.current().recent.read()).slows_scans();
        if is_due {
            self.directory.pauses.allow(false);
        }
        if is_due
            && let Ok(state) = self.state.try_lock()
            && state.running.is_none()
            && state.exclusive_waiters == 0
            && state.failure.is_none()
        {
            let mut writer = Writer { commits: self, state };
            if matches!(writer.freeze(), Ok(true)) {
                self.commit_in_background(&mut writer);
            }
        }
    }

    /// Makes the completed writes durable, without blocking further ones.
    pub(crate) fn flush(&self) -> Result<()> {
        let mut writer = self.writer()?;
        let needed = writer.state.completed + u64::from(writer.state.running.is_some()) + 1;
        while writer.state.completed < needed {
            writer = if writer.state.running.is_some() {
                writer.wait(Duration::MAX)?
            } else if writer.freeze_in_steps()? {
                drop(writer);
                self.commit_frozen();
                self.writer()?
            } else {
                break;
            };
        }
        Ok(())
    }

    /// Waits until no commit is in progress, and keeps all other writers out.
    pub(crate) fn exclusive(&self) -> Result<Writer<'_>> {
        let mut writer = self.writer()?;
        // Under load, a write would otherwise start the next commit first.
        writer.state.exclusive_waiters += 1;
        while writer.state.running.is_some() {
            writer = writer.wait(Duration::MAX)?;
        }
        writer.state.exclusive_waiters -= 1;
        Ok(writer)
    }

    /// Waits until the background thread has released the database.
    pub(crate) fn join(&self) {
        let thread = unpoisoned(self.state.lock()).thread.take();
        let _ = thread.map(JoinHandle::join);
    }

    /// Keeps all other writers out. A commit may be in progress.
    pub(crate) fn writer(&self) -> Result<Writer<'_>> {
        let state = self.state.lock().map_err(|_| panicked())?;
        let mut writer = Writer { commits: self, state };
        writer.check().map(|()| writer)
    }

    fn fullness(&self) -> f64 {
        unpoisoned(self.current().recent.read()).fullness(self.bytes_max)
    }

    fn commit_in_background(self: &Arc<Self>, writer: &mut Writer<'_>) {
        // The previous thread is at most freeing its buffer.
        let _ = writer.state.thread.take().map(JoinHandle::join);
        let commits = Arc::clone(self);
        let commit = move || {
            commits.directory.pauses.assign_to(thread::current().id());
            commits.commit_frozen();
        };
        match thread::Builder::new().name("redb-commit".into()).spawn(commit) {
            Ok(thread) => writer.state.thread = Some(thread),
            Err(_) => writer.finish(apply_frozen(&self.current())),
        }
    }

    fn commit_frozen(&self) {
        // Freeing the old layers can take a while, so this reference outlives the lock.
        let layers = self.current();
        let tree = apply_frozen(&layers);
        Writer { commits: self, state: unpoisoned(self.state.lock()) }.finish(tree);
    }
}

impl State {
    /// How long a write must wait, so that the second buffer becomes full when the commit is expected to end.
    fn delay(&self, fullness: f64) -> Option<Duration> {
        let (started, frozen) = self.running?;
        if fullness >= BLOCKED_FROM {
            return Some(Duration::MAX);
        }
        let share = (fullness - DELAYED_FROM).max(0.0) / (1.0 - DELAYED_FROM);
        self.pace.mul_f64(frozen * share).checked_sub(started.elapsed())
    }
}

/// The exclusive right to change a store.
pub(crate) struct Writer<'a> {
    commits: &'a Commits,
    state: MutexGuard<'a, State>,
}

impl Writer<'_> {
    /// Makes the recent writes durable on this thread.
    pub(crate) fn commit(&mut self) -> Result<()> {
        if self.freeze_in_steps()? {
            self.finish(apply_frozen(&self.commits.current()));
        }
        self.check()
    }

    /// Continues with only this tree, or poisons the store if writing it has failed.
    pub(crate) fn advance(&mut self, tree: Result<Tree>) -> Result<()> {
        let tree = tree.inspect_err(|error| self.poison(error))?;
        self.publish(Layers::on(tree));
        self.commits.bloat.measure(&self.commits.directory);
        Ok(())
    }

    /// Like [`advance`](Self::advance) for a tree that differs from the current one only by recent writes. They stay on top of it.
    pub(crate) fn rebase(&mut self, tree: Result<Tree>) -> Result<()> {
        assert!(self.state.running.is_none(), "the writes of a commit in progress would be lost");
        let tree = tree.inspect_err(|error| self.poison(error))?;
        self.publish(Layers { recent: Arc::clone(&self.commits.current().recent), ..Layers::on(tree) });
        Ok(())
    }

    /// Fails every later write. Damage stays recognisable, because the caller may be a job that only logs its errors.
    fn poison(&mut self, error: &Error) {
        self.state.failure = Some(error.to_string());
        if let Error::Corrupt { place, .. } = error {
            self.state.unreported = Some(Error::corrupt(place));
        }
    }

    /// The keys that have been written since this was set. It becomes `None` if they are too many.
    pub(crate) fn changed(&mut self) -> &mut Option<Changed> {
        &mut self.state.changed
    }

    /// Like [`freeze`](Self::freeze), but first commits the oldest batches on this thread if there is no room for all of them.
    /// Each step needs less than its estimate, and reuses the pages that earlier ones have freed.
    fn freeze_in_steps(&mut self) -> Result<bool> {
        loop {
            let refusal = match self.freeze() {
                Err(refusal @ Error::NoSpace { .. }) => refusal,
                frozen => return frozen,
            };
            let layers = self.commits.current();
            let room = self.commits.directory.room_for_commit();
            let Some(batch) = unpoisoned(layers.recent.read()).prefix_within(room) else { return Err(refusal) };
            let changes = unpoisoned(layers.recent.read()).changes_until(batch);
            self.rebase(layers.tree.apply(&changes))?;
            unpoisoned(layers.recent.write()).note_committed(batch);
        }
    }

    /// Begins a commit, and returns false if there is nothing to commit.
    fn freeze(&mut self) -> Result<bool> {
        assert!(self.state.running.is_none(), "a second commit would discard the writes of the first");
        let layers = self.commits.current();
        let recent = unpoisoned(layers.recent.read());
        if recent.is_empty() {
            return Ok(false);
        }
        self.commits.directory.check_space(recent.disk_bytes())?;
        self.state.running = Some((Instant::now(), recent.fullness(self.commits.bytes_max)));
        let (frozen, tree) = (Some(Arc::clone(&layers.recent)), Arc::clone(&layers.tree));
        let next = Recent::new(self.commits.directory.check_space(AMPLE_SPACE).is_ok());
        self.publish(Layers { recent: Arc::new(next.into()), frozen, tree, hidden: HiddenRuns::default() });
        Ok(true)
    }

    /// Ends the commit in progress. After a failure, its writes stay readable.
    fn finish(&mut self, tree: Result<Tree>) {
        let paused = self.commits.directory.pauses.finish();
        if let Some((started, fullness)) = self.state.running.take().filter(|(_, fullness)| *fullness >= 1.0) {
            self.state.pace = started.elapsed().saturating_sub(paused).div_f64(fullness);
        }
        match tree {
            Ok(tree) => {
                self.state.completed += 1;
                self.publish(Layers { recent: Arc::clone(&self.commits.current().recent), ..Layers::on(tree) });
                self.commits.bloat.measure(&self.commits.directory);
            }
            Err(error) => (self.state.failure, self.state.unreported) = (Some(error.to_string()), Some(error)),
        }
        self.commits.ended.notify_all();
    }

    fn publish(&self, layers: Layers) {
        // Readers must not wait while the old layers are freed.
        let _old = std::mem::replace(&mut *unpoisoned(self.commits.current.write()), Arc::new(layers));
    }

    /// Lets others write until the commit in progress ends, or at most for `time`.
    fn wait(mut self, time: Duration) -> Result<Self> {
        self.commits.directory.pauses.allow(false);
        self.state = self.commits.ended.wait_timeout(self.state, time).map_err(|_| panicked())?.0;
        self.check().map(|()| self)
    }

    fn check(&mut self) -> Result<()> {
        self.commits.current().tree.check_reopen()?;
        let Some(why) = self.state.failure.clone() else { return Ok(()) };
        match self.state.unreported.take() {
            // A flush that comes first must not hide the damage from the node, which repairs it.
            Some(Error::Corrupt { place, .. }) => {
                self.state.unreported = Some(Error::corrupt(&place));
                Err(Error::corrupt(place))
            }
            error => Err(error.unwrap_or(Error::Poisoned { why })),
        }
    }
}

fn apply_frozen(layers: &Layers) -> Result<Tree> {
    let frozen = layers.frozen.as_ref().expect("a commit freezes its writes first");
    let changes = unpoisoned(frozen.read()).changes_until(u64::MAX);
    // Other threads wait for the outcome.
    catch_unwind(AssertUnwindSafe(|| layers.tree.apply(&changes))).unwrap_or_else(|_| Err(panicked()))
}

fn panicked() -> Error {
    Error::Poisoned { why: "a write panicked".into() }
}

#[cfg(test)]
mod tests;
