//! Retries while a store is unavailable, or the system is short of disk space, file descriptors or memory.
//!
//! Only operations that are safe to repeat are retried. Meanwhile, the node accepts no new
//! writes and transfers leadership.

use std::time::Duration;

use d_engine_core::{Error, Severity};
use d_engine_raft::Input;

use crate::event_loop::EventLoop;

/// Between two attempts.
const INTERVAL: Duration = Duration::from_millis(250);
/// Attempts after which the shortage is reported again: consensus takes the end of another thread's shortage for the end of all.
const REPORT_EVERY: u32 = 4;

/// Repeats `attempt` until the system has what it needs. Once `is_over`, returns the refusal.
pub(crate) fn retry_while_short<T>(
    what: &str,
    events: &EventLoop,
    is_over: impl Fn() -> bool,
    mut attempt: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let mut refused = 0;
    loop {
        let result = attempt();
        match &result {
            Err(error) if error.severity() == Severity::Retryable && !is_over() => {
                if refused == 0 && error.is_unavailable() {
                    tracing::error!(%error, "{what} is paused until the store is available again");
                } else if refused == 0 {
                    tracing::error!(%error, "{what} is paused until disk space, file descriptors or memory become available");
                }
                if refused % REPORT_EVERY == 0 {
                    events.report_shortage(error);
                    if error.is_unavailable() {
                        // The node may be killed during the outage, and the store may return without its last writes.
                        events.journal().progress.try_to_record();
                    }
                }
                refused += 1;
                std::thread::sleep(INTERVAL);
            }
            _ => {
                if refused > 0 && result.is_ok() {
                    tracing::info!("{what} has resumed");
                    events.report(Input::StorageFreed);
                }
                return result;
            }
        }
    }
}
