//! Moves the revision of a restored cluster past every revision that an earlier cluster can have reached.
//!
//! Members are restored separately and must start with equal states, so the target cannot depend on when each was restored. It cannot
//! depend only on the archive either, which may be restored twice. So a restore only marks the state, and the first leader proposes the
//! jump: to the Unix time in microseconds. A node serves no client until it has applied the jump.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use d_engine_core::{KvCommand, StateMachine};

use crate::node_core::NodeCore;

/// No jump goes further, so that revisions stay exact as JavaScript numbers (below 2⁵³). The clock reaches it in 2112.
pub(crate) const JUMP_MAX: u64 = 1 << 52;
/// The jump if the revision is ahead of the clock already.
const JUMP_WITHOUT_CLOCK: u64 = 1_000_000_000;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Whether the state awaited its jump when it was last checked. Only a state that the node starts with can.
pub(crate) struct Awaited(AtomicBool);

impl Awaited {
    pub(crate) fn of(machine: &dyn StateMachine) -> Self {
        Self(AtomicBool::new(machine.key_value_counts().is_some_and(|counts| counts.awaits_jump)))
    }
}

impl NodeCore {
    /// Whether clients must wait for the jump.
    pub(crate) fn awaits_jump(&self) -> bool {
        self.jump.0.load(Ordering::Acquire) && self.revision_before_jump().is_some()
    }

    /// Why the node serves no client, if it awaits the jump.
    pub(crate) fn check_jumped(&self) -> Result<(), String> {
        if !self.awaits_jump() {
            return Ok(());
        }
        Err(format!(
            "node {} was restored, and serves no requests until a leader has moved the revision forward; start a \
             majority of the restored members",
            self.id()
        ))
    }

    #[cold]
    fn revision_before_jump(&self) -> Option<u64> {
        let counts = self.machine.ask(|machine| machine.key_value_counts()).flatten()?;
        self.jump.0.fetch_and(counts.awaits_jump, Ordering::Release);
        counts.awaits_jump.then_some(counts.revision)
    }

    fn jump_from(&self, revision: u64) -> KvCommand {
        let now = self.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
        let to = u64::try_from(now.as_micros()).unwrap_or(u64::MAX).min(JUMP_MAX);
        if to > revision {
            return KvCommand::Jump { by: 1, to };
        }
        tracing::warn!(
            node = self.id(),
            revision,
            "the restored revision is ahead of this machine's clock in microseconds, so it grows by only \
             {JUMP_WITHOUT_CLOCK}; check the clock. Restoring the same archive again would repeat fencing tokens"
        );
        KvCommand::Jump { by: JUMP_WITHOUT_CLOCK, to }
    }
}

/// Proposes the jump whenever this node leads, until one is applied. Further jumps in the log have no effect.
///
/// The members' feature levels need no check: an older version cannot open a restored state.
pub(super) async fn jump(node: Weak<NodeCore>) {
    while let Some(node) = node.upgrade() {
        let Ok(events) = node.serving() else { return };
        let Some(revision) = node.revision_before_jump() else { return };
        if node.view.leader() == Some(node.id()) {
            let reply = events.propose(node.jump_from(revision).encode(), node.deadline()).map(|sent| sent.reply());
            if let Ok(reply) = reply {
                // The next check shows the outcome.
                let _ = reply.await;
            }
        }
        drop(node);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
