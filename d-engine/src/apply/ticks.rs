//! Periodically gives the state machine the time and the leadership status, and proposes the commands that are due.

use std::sync::Arc;
use std::time::Duration;

use d_engine_core::StateMachine;
use d_engine_raft::NodeId;
use tokio::sync::watch;

use crate::event_loop::EventLoop;
use crate::util::clock::Clock;
use crate::util::threads::catch;
use crate::view::Leadership;

/// The interval between ticks.
const INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a tick that panicked, which keeps the log readable.
const INTERVAL_AFTER_PANIC: Duration = Duration::from_secs(1);

/// Delivers ticks to the state machine, always between chunks.
pub(crate) struct Ticks {
    node: NodeId,
    clock: Arc<dyn Clock>,
    leadership: watch::Receiver<Leadership>,
    /// The term of the last applied entry.
    applied_term: u64,
    next: Duration,
}

impl Ticks {
    pub(crate) fn new(node: NodeId, clock: Arc<dyn Clock>, leadership: watch::Receiver<Leadership>) -> Self {
        Self { node, clock, leadership, applied_term: 0, next: Duration::ZERO }
    }

    /// How long the apply thread may sleep.
    pub(crate) fn wait(&self) -> Duration {
        self.next.saturating_sub(self.clock.now())
    }

    /// Whether this node is the leader, according to the status published to callers.
    pub(crate) fn leads(&self) -> bool {
        self.leadership.borrow().leader == Some(self.node)
    }

    /// Records that an entry of `term` has been applied.
    pub(crate) fn applied(&mut self, term: u64) {
        self.applied_term = term;
    }

    /// Ticks the state machine if the interval has elapsed, and proposes the commands that are due. The state machine
    /// itself reissues commands that were rejected or lost. Returns whether it got a tick.
    pub(crate) fn maybe_tick(&mut self, machine: Option<&dyn StateMachine>, events: &EventLoop) -> bool {
        let now = self.clock.now();
        if now < self.next {
            return false;
        }
        self.next = now + INTERVAL;
        // `None` means that the state machine has failed.
        let Some(machine) = machine else { return false };
        let Leadership { term, leader } = *self.leadership.borrow();
        // Once an entry of this leader's term is applied, so is every committed entry of earlier leaders.
        let leads = leader == Some(self.node) && term == self.applied_term;
        // Neither call changes the replicated state. If a panic stopped this node, it would stop every later leader too.
        let due = catch(|| {
            machine.leadership(leads, now);
            if leads { machine.due(now) } else { Vec::new() }
        });
        let interval = match due {
            Ok(commands) => {
                // No caller waits for the replies.
                commands.into_iter().for_each(|command| drop(events.propose_unbounded(command)));
                INTERVAL
            }
            Err(what) => {
                tracing::error!(
                    node = self.node,
                    what,
                    "the state machine panicked in `leadership` or `due`; will retry"
                );
                INTERVAL_AFTER_PANIC
            }
        };
        // The interval starts now. Otherwise, after a tick that outlasts it, every chunk would wait for another tick.
        self.next = self.clock.now().max(now) + interval;
        true
    }
}
