//! Decides which idle sessions the leader closes, so that the results of departed clients do not fill the store.

use std::collections::VecDeque;
use std::time::Duration;

use d_engine_core::KvCommand;

use super::Sessions;

const CLOSED_AT_ONCE_MAX: usize = 256;
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Recent times, each with the index that was applied by then.
#[derive(Default)]
pub(crate) struct IdleClock(VecDeque<(Duration, u64)>);

impl IdleClock {
    /// Closes sessions that have been `idle`, least recently used first, until their large results fit in `bytes_max`.
    pub(crate) fn due(
        &mut self,
        (now, applied): (Duration, u64),
        sessions: &Sessions,
        idle: Duration,
        bytes_max: u64,
    ) -> Vec<KvCommand> {
        if self.0.back().is_some_and(|(at, _)| now.saturating_sub(*at) < INTERVAL_MIN.max(idle / 64)) {
            return Vec::new();
        }
        self.0.push_back((now, applied));
        let expired = self.0.partition_point(|(at, _)| now.saturating_sub(*at) >= idle);
        let Some((_, idle_through)) = self.0.drain(..expired).next_back() else { return Vec::new() };
        let (mut bytes, mut closed) = (sessions.result_bytes.values().sum::<u64>(), Vec::new());
        for &(_, session) in sessions.by_use.range(..=(idle_through, u64::MAX)) {
            if bytes <= bytes_max || closed.len() == CLOSED_AT_ONCE_MAX {
                break;
            }
            let held: u64 =
                sessions.result_bytes.range((session, 0)..=(session, u64::MAX)).map(|(_, bytes)| bytes).sum();
            closed.extend((held > 0).then_some(KvCommand::SessionClose { session }));
            bytes -= held;
        }
        closed
    }
}
