//! Stops waiting for a forwarded request once the leader that received it has been replaced.
//!
//! A frozen or partitioned leader neither responds nor closes its connections, so the request would otherwise wait until its deadline.

use std::pin::pin;
use std::time::Duration;

use d_engine_api::{ClientError, Result};
use d_engine_raft::NodeId;
use futures_util::future::{Either, select};
use tokio::time::sleep;

use crate::view::View;

/// How long a former leader that is still running gets to respond, once the outcome of its requests has been decided.
const GRACE: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for the response to a request that was forwarded to `leader`.
///
/// # Errors
/// That of the request, or `Unknown` if `leader` has been replaced without responding.
pub(super) async fn unless_deposed<T>(
    view: &View,
    leader: NodeId,
    request: impl Future<Output = Result<T>>,
) -> Result<T> {
    match select(pin!(request), pin!(deposed(view, leader))).await {
        Either::Left((response, _)) => response,
        Either::Right(((), _)) => Err(ClientError::Unknown),
    }
}

async fn deposed(view: &View, leader: NodeId) {
    // The sender lives as long as the view, so this cannot fail.
    let _ = view.leadership().wait_for(|now| now.leader.is_some_and(|new| new != leader)).await;
    // Boxed, so that requests to a healthy leader do not carry the timers.
    Box::pin(async {
        // The new leader's first commit decides what becomes of its predecessor's entries. On slow disks that takes seconds.
        let mut first_of_term = None;
        loop {
            let status = view.status();
            first_of_term = first_of_term.or(Some(status.last.index).filter(|_| status.last.term == status.term));
            if first_of_term.is_some_and(|index| status.commit >= index) {
                return sleep(GRACE).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}
