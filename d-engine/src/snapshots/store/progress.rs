//! Tells a snapshot build that hangs from one that is slow, so that nothing waits for it without limit.
//!
//! A build makes progress when it begins a step, its directory changes in size, or the node reads what it has written. A build that
//! hangs is never stopped, because it may yet finish. Only those who wait for it give up.

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use super::{BUILDING, SnapshotStore};
use crate::util::fs::size_on_disk;
use crate::util::sync::lock;

/// A build is reported after this time without progress.
const REPORT_AFTER: Duration = Duration::from_secs(60);
/// The time without progress after which it counts as hung. This is generous, because a flush or a dump on a server shows none.
const HUNG_AFTER: Duration = Duration::from_secs(10 * 60);
/// A state machine that has recovered from a long silence gets this multiple of it from then on.
const SILENCE_FACTOR: u32 = 4;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Progress(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` unless a build is running.
    step: Option<Step>,
    /// A sum of rounds instead of a difference of times, so that a pause of the whole process does not count.
    silence: Duration,
    longest_silence: Duration,
    bytes: u64,
}

/// What a build is doing.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    Flushing,
    Writing,
    Syncing,
    Releasing,
}

impl Progress {
    /// Records progress in `step`, or its end.
    pub(crate) fn note(&self, step: Option<Step>) {
        let mut state = lock(&self.0);
        state.step = step;
        state.end_silence();
    }

    /// Lets time pass. Returns the [stall](Self::stall) if it has just begun.
    pub(crate) fn advance(&self, time: Duration) -> Option<String> {
        let mut state = lock(&self.0);
        state.step?;
        let was_reported = state.silence >= REPORT_AFTER;
        state.silence += time;
        state.describe_after(REPORT_AFTER).filter(|_| !was_reported)
    }

    /// Waits for `work`, until `objection` gives a reason to stop.
    pub(crate) async fn wait<T, E>(
        &self,
        work: impl Future<Output = T>,
        mut objection: impl FnMut(&Self) -> Option<E>,
    ) -> Result<T, E> {
        let mut work = pin!(work);
        loop {
            if let Ok(done) = tokio::time::timeout(POLL_INTERVAL, &mut work).await {
                return Ok(done);
            }
            if let Some(reason) = objection(self) {
                return Err(reason);
            }
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        lock(&self.0).step.is_some()
    }

    /// What the build is waiting for, if an operator should know.
    pub(crate) fn stall(&self) -> Option<String> {
        lock(&self.0).describe_after(REPORT_AFTER)
    }

    /// The same, if others should no longer wait for it.
    pub(crate) fn hang(&self) -> Option<String> {
        let state = lock(&self.0);
        state.describe_after(HUNG_AFTER.max(state.longest_silence * SILENCE_FACTOR))
    }
}

impl State {
    fn end_silence(&mut self) {
        self.longest_silence = self.longest_silence.max(std::mem::take(&mut self.silence));
    }

    fn describe_after(&self, limit: Duration) -> Option<String> {
        let awaited = match self.step.filter(|_| self.silence >= limit)? {
            Step::Flushing => "the state machine to flush",
            Step::Writing => "the state machine to write its state",
            Step::Syncing => "its files to be fsynced and read",
            Step::Releasing => "the store to release its old checkpoints",
        };
        let seconds = self.silence.as_secs();
        Some(format!(
            "a snapshot has made no progress for {seconds} s, and is waiting for {awaited}; check the volume and the store"
        ))
    }
}

impl SnapshotStore {
    /// Checks whether a running build has written anything. Blocks.
    pub(crate) fn measure_build(&self) {
        let bytes = size_on_disk(&self.dir.join(BUILDING));
        let mut state = lock(&self.progress.0);
        if std::mem::replace(&mut state.bytes, bytes) != bytes {
            state.end_silence();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_that_keeps_writing_never_stalls() {
        let dir = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(dir.path(), 1, 1).unwrap();
        let build = store.begin_build().unwrap();
        store.progress.note(Some(Step::Writing));
        for part in 0..30 {
            std::fs::write(build.join(part.to_string()), [1; 8192]).unwrap();
            store.measure_build();
            assert_eq!(store.progress.advance(REPORT_AFTER / 2), None);
        }
        store.measure_build();
        assert!(store.progress.advance(REPORT_AFTER / 2).unwrap().contains("to write its state"));
        assert_eq!(store.progress.advance(REPORT_AFTER), None, "a stall is logged once");
        assert!(store.progress.stall().is_some() && store.progress.hang().is_none());
    }

    #[test]
    fn a_state_machine_that_is_always_silent_for_long_counts_as_hung_only_once() {
        let progress = Progress::default();
        for is_hung in [true, false] {
            progress.note(Some(Step::Flushing));
            progress.advance(2 * HUNG_AFTER);
            assert_eq!(progress.hang().is_some(), is_hung);
            progress.note(None);
            assert_eq!(progress.advance(HUNG_AFTER), None);
        }
    }
}
