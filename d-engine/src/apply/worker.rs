//! Which thread applies committed entries: the apply thread, or for a moment the thread that has committed them.
//!
//! One thread at a time has the [`Applier`], and takes jobs only while it has it, so that they are done in their order
//! ([`Combiner`]). A few entries are applied at once if the state machine is quick ([`Pace`](super::pace::Pace)); everything that
//! could take long is left to the apply thread.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use d_engine_raft::Input;

use super::job::is_worth_gathering;
use super::{Applier, ApplyQueue, Pause};
use crate::event_loop::{Apply, EventLoop};
use crate::util::combiner::Combiner;
use crate::util::threads::catch;

/// How long a follower gathers what it applies: a chunk costs less than its entries one by one, and wakes one thread.
const GATHER: Duration = Duration::from_millis(2);
/// Turns that a thread takes which has committed entries, before the apply thread goes on.
const TURNS_MAX: usize = 2;

pub(crate) struct ApplyWorker {
    queue: Arc<ApplyQueue>,
    applier: Combiner<Applier>,
}

impl ApplyWorker {
    pub(crate) fn new(queue: Arc<ApplyQueue>) -> Self {
        Self { queue, applier: Combiner::new() }
    }

    pub(crate) fn queue(&self) -> &ApplyQueue {
        &self.queue
    }

    /// The apply thread: serves the queue until it is closed and empty, then flushes and stops the state machine.
    pub(crate) fn serve(&self, applier: Applier, events: &EventLoop) {
        *self.applier.wait() = Some(applier);
        loop {
            let Some(Pause { at_most, sleep }) = self.applier.wait().as_ref().map(Applier::pause) else { return };
            self.queue.wait(at_most, sleep);
            let may_gather = self.applier.wait().as_ref().is_some_and(Applier::may_gather);
            if may_gather && self.queue.look(is_worth_gathering) {
                self.queue.rest(GATHER);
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

    /// Lets the applier work. A panic ends this node's part, and not the thread, which may be a caller's.
    fn turn<T>(
        &self,
        applier: &mut Option<Applier>,
        events: &EventLoop,
        work: impl FnOnce(&mut Applier) -> T,
    ) -> Option<T> {
        match catch(|| applier.as_mut().map(work)) {
            Ok(done) => done,
            Err(what) => {
                tracing::error!(
                    what,
                    "the state machine panicked; this node is no longer participating in the cluster"
                );
                // Before the calls in the queue are dropped: a caller that asks again gets the cause.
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
        // `None` if there is something left for the apply thread.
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
