//! Measures how long the leader has not heard from the incarnation that this node would replace.

use std::time::Duration;

use d_engine_api::MemberStatus;
use tokio::time::Instant;

use crate::NodeConfig;

/// For how many minimum election timeouts an incarnation must have been silent before it is replaced.
const SILENT_TIMEOUTS: u32 = 10;

pub(super) struct Silence {
    pub(super) needed: Duration,
    /// The last known length of the silence, and when it was known.
    known: (Duration, Instant),
}

impl Silence {
    pub(super) fn new(config: &NodeConfig) -> Self {
        let needed = Duration::from_millis(config.raft.election_timeout_min_ms).saturating_mul(SILENT_TIMEOUTS);
        Self { needed, known: (Duration::ZERO, Instant::now()) }
    }

    /// Whether the member has been silent for long enough. A new leader has not heard from it at all, so the silence then continues
    /// from the last leader's figure.
    pub(super) fn is_long_enough(&mut self, member: &MemberStatus) -> bool {
        if let Some(silent_for_ms) = member.silent_for_ms {
            self.known = (Duration::from_millis(silent_for_ms), Instant::now());
        }
        self.known.0.saturating_add(self.known.1.elapsed()) >= self.needed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_does_not_make_a_live_member_look_silent() {
        let mut silence = Silence::new(&NodeConfig::new(1, "n1").election_timeout_ms(100, 200));
        let member = |silent_for_ms| MemberStatus { silent_for_ms, ..MemberStatus::default() };
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(!silence.is_long_enough(&member(Some(10))));
        assert!(!silence.is_long_enough(&member(None)));
        tokio::time::advance(Duration::from_millis(990)).await;
        assert!(silence.is_long_enough(&member(None)));
    }
}
