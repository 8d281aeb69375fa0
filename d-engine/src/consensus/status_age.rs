//! Decides when to republish the node's status, so that a busy node does not do it on every turn.

use std::time::{Duration, Instant};

use d_engine_raft::{Driver, Event, Input, NodeId, Role};

/// The status that others see is at most this much older than the core's; leadership never is.
pub(super) const STATUS_AGE_MAX: Duration = Duration::from_millis(50);

pub(super) struct StatusAge {
    /// Term, role and leader that others see.
    shown: (u64, Role, Option<NodeId>),
    shown_at: Instant,
    /// Something has happened since.
    is_old: bool,
    /// Something has happened that decides which node is asked.
    is_urgent: bool,
}

impl StatusAge {
    /// Nothing is shown yet.
    pub(super) fn new() -> Self {
        Self { shown: (0, Role::Unformed, None), shown_at: Instant::now(), is_old: true, is_urgent: true }
    }

    /// The status of `core` is shown.
    pub(super) fn show(&mut self, core: &Driver) {
        *self = Self { shown: core.leadership(), shown_at: Instant::now(), is_old: false, is_urgent: false };
    }

    /// Whether this node leads, as others see it.
    pub(super) fn leads(&self) -> bool {
        self.shown.1 == Role::Leader
    }

    /// The core handles an event.
    pub(super) fn note(&mut self, event: &Event) {
        use Input::{Applied, Message, Persisted, Propose, Read};
        self.is_old = true;
        let is_usual = matches!(
            event,
            Event::LogRead { .. }
                | Event::Input(Message { .. } | Propose { .. } | Read { .. } | Persisted { .. } | Applied { .. })
        );
        self.is_urgent |= !is_usual;
    }

    /// The core handles a timeout.
    pub(super) fn note_timeout(&mut self) {
        self.is_old = true;
    }

    /// When to show what has happened although nothing else happens; `None`: everything is shown.
    pub(super) fn due_in(&self) -> Option<Duration> {
        self.is_old.then(|| STATUS_AGE_MAX.saturating_sub(self.shown_at.elapsed()))
    }

    pub(super) fn is_due(&self, core: &Driver) -> bool {
        self.is_urgent || self.shown != core.leadership() || self.due_in().is_some_and(|time| time.is_zero())
    }

    #[cfg(test)]
    pub(super) fn show_other_leadership(&mut self) {
        self.shown = (9, Role::Leader, Some(1));
    }
}
