//! Calls that the event loop has accepted and that are waiting for their replies.

use tokio::task::coop::unconstrained;

use super::{EventLoop, Refusal, ReplyReceiver, Runner};
use crate::util::sync::lock;

/// The receiver of the replies, and the batch that the caller opened, if any.
pub(crate) struct Submitted<'a, R> {
    pub(super) receiver: R,
    pub(super) batch: Option<BatchLead<'a>>,
}

impl<T> Submitted<'_, ReplyReceiver<T>> {
    /// Waits for the reply, at most until the call's deadline.
    #[allow(clippy::manual_async_fn, reason = "an async fn keeps its arguments twice")]
    pub(crate) fn reply(mut self) -> impl Future<Output = Result<T, Refusal>> {
        async move {
            self.gather().await;
            (&mut self.receiver).await
        }
    }
}

impl<T> Submitted<'_, Vec<ReplyReceiver<T>>> {
    /// Waits for all replies, at most until their deadline.
    pub(crate) async fn replies(mut self) -> Vec<Result<T, Refusal>> {
        self.gather().await;
        // Replies arrive in order, so awaiting the last one first means waiting only once.
        let Some(last) = self.receiver.pop() else { return Vec::new() };
        let last = last.await;
        let mut replies = Vec::with_capacity(self.receiver.len() + 1);
        for receiver in self.receiver {
            replies.push(unconstrained(receiver).await);
        }
        replies.push(last);
        replies
    }
}

impl<R> Submitted<'_, R> {
    /// If the caller opened a batch, yields to the ready tasks. Most of them have just received a reply and will call again.
    async fn gather(&mut self) {
        if self.batch.is_some() {
            tokio::task::yield_now().await;
            self.batch = None;
        }
    }
}

/// Held by the caller that has opened a batch. Dropping it runs the loop, so that no call waits for a caller that has gone away.
pub(super) struct BatchLead<'a> {
    pub(super) events: &'a EventLoop,
    pub(super) number: u64,
}

impl Drop for BatchLead<'_> {
    fn drop(&mut self) {
        let mut queue = lock(&self.events.queue);
        let is_urgent = queue.close_batch(self.number);
        self.events.run_or_wake(queue, is_urgent, Runner::Guest);
    }
}
