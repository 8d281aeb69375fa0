//! Chooses the thread that applies committed entries: the apply thread or, briefly, the thread that committed them.
//!
//! Only one thread holds the [`Applier`] at a time, and it dequeues jobs only while holding it, so jobs run in order
//! ([`Combiner`]). A few entries are applied inline if the state machine is fast ([`Pace`](super::pace::Pace)).
//! Anything that could be slow is left to the apply thread.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use d_engine_raft::Input;

use super::job::is_worth_gathering;
use super::{Applier, ApplyQueue, Pause};
use crate::event_loop::{Apply, EventLoop};
use crate::util::combiner::Combiner;
use crate::util::threads::catch;

/// The maximum number of turns that a committing thread takes before it hands over to the apply thread.
const TURNS_MAX: usize = 2;

pub(crate) struct ApplyWorker {
    queue: Arc<ApplyQueue>,
    applier: Combiner<Applier>,
}

impl ApplyWorker {
    pub(crate) fn new(queue: Arc<ApplyQueue>) -> Self {
        Self { queue, applier: Combiner::new() }
    }

    pub(crate) fn queue(&self) -> &Arc<ApplyQueue> {
        &self.queue
    }

    /// The apply thread: serves the queue until it is closed and empty, then flushes and stops the state machine.
    pub(crate) fn serve(&self, applier: Applier, events: &EventLoop) {
        *self.applier.wait() = Some(applier);
        loop {
            let Some(Pause { at_most, sleep }) = self.applier.wait().as_ref().map(Applier::pause) else { return };
            self.queue.wait(at_most, sleep);
            let gather_for = self.applier.wait().as_ref().and_then(Applier::gather_for);
            if let Some(time) = gather_for.filter(|_| self.queue.look(is_worth_gathering)) {
                self.queue.rest(time);
            }
            let mut applier = self.applier.wait();
            self.turn(&mut applier, events, |applier| applier.perform_all(&self.queue, events));
            if self.queue.is_over() {
                let ended = applier.take();
                drop(applier);
                return ended.into_iter().for_each(Applier::end);
            }
            drop(applier);
            fence(Ordering::SeqCst);
        }
    }

    /// Runs `work` on the applier. A panic fails the node but does not unwind the thread, which may belong to a caller.
    fn turn<T>(
        &self,
        applier: &mut Option<Applier>,
        events: &EventLoop,
        work: impl FnOnce(&mut Applier) -> T,
    ) -> Option<T> {
        match catch(|| applier.as_mut().map(work)) {
            Ok(done) => done,
            Err(what) => {
                applier.iter().for_each(|applier| applier.snapshots.files.note_failure());
                tracing::error!("the state machine panicked; this node is no longer participating in the cluster");
                // Report the failure before dropping the queued requests, so that a caller that retries sees the cause.
                events.report(Input::StorageFailed { why: format!("its state machine panicked: {what}") });
                *applier = None;
                self.queue.abandon();
                None
            }
        }
    }
}

impl Apply for ApplyWorker {
    fn run(&self, events: &EventLoop) {
        // Returns `None` if work remains for the apply thread.
        let turn = |applier: &mut Option<Applier>| {
            let are_done = self.turn(applier, events, |applier| applier.perform_few(&self.queue, events));
            are_done.filter(|are_done| *are_done)
        };
        if self.applier.run(TURNS_MAX, turn, |_| self.queue.is_due()) {
            self.queue.wake();
        }
    }

    fn wake(&self) {
        self.queue.wake();
    }
}

#[cfg(test)]
#[cfg(feature = "mem")]
mod tests;
