//! Runs an application's task only while this node is the leader.

use std::pin::pin;

use d_engine_api::Result;
use futures_util::future::{Either, select};
use tokio::time::{sleep, timeout};

use crate::node_core::{NodeCore, RETRY_INTERVAL};
use crate::view::Leadership;

impl NodeCore {
    /// See [`Node::while_leader`](crate::Node::while_leader).
    pub(crate) async fn while_leader<F: Future>(&self, mut task: impl FnMut(u64) -> F) -> Result<F::Output> {
        loop {
            let term = self.wait_for_leadership(|now| now.leader == Some(self.id())).await?;
            let confirmed = pin!(async {
                while self.confirm_read(false).await.is_err() {
                    sleep(RETRY_INTERVAL).await;
                }
            });
            let deposed = pin!(self.wait_for_leadership(|now| now != term));
            // `select` polls its first future first, so the task does not run again once the node is deposed.
            let Either::Right(((), deposed)) = select(deposed, confirmed).await else { continue };
            if let Either::Right((output, _)) = select(deposed, pin!(task(term.term))).await {
                return Ok(output);
            }
        }
    }

    /// Waits until the leadership meets a condition. Fails once the node has stopped, failed or been removed.
    async fn wait_for_leadership(&self, condition: impl Fn(Leadership) -> bool) -> Result<Leadership> {
        let mut leadership = self.view.leadership();
        loop {
            self.check_serves()?;
            let now = *leadership.borrow_and_update();
            if condition(now) {
                return Ok(now);
            }
            // A node that stops does not always publish a change.
            let _ = timeout(RETRY_INTERVAL, leadership.changed()).await;
        }
    }
}
