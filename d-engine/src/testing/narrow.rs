//! Links with limited bandwidth.

use std::time::Duration;

use bytes::Bytes;
use d_engine_core::Entry;
use d_engine_raft::{Body, Message, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use crate::transport::in_process::LocalRouter;

/// The approximate size of a message without its entries.
const HEADER_LEN: usize = 64;
/// How often the receiver learns that a long message is still arriving, as it does over TCP.
const REPORTS_PER_S: u64 = 20;
/// Further messages are lost, as they are when a real connection's queue is full.
const QUEUE_MAX: usize = 4096;

/// One direction of a link. Dropping it delivers the queued messages at once, and ends its task.
pub(super) struct NarrowLink {
    /// Each message with the time at which it enters the link. The router owns the link, so the task must not keep one.
    queue: mpsc::Sender<(LocalRouter, Message, Instant)>,
    bytes_per_s: watch::Sender<u64>,
}

impl NarrowLink {
    pub(super) fn new(from: NodeId, to: NodeId, bytes_per_s: u64) -> Self {
        let (queue, mut queued) = mpsc::channel(QUEUE_MAX);
        let link = Self { queue, bytes_per_s: watch::Sender::new(bytes_per_s.max(1)) };
        let (mut bandwidth, mut idle_at) = (link.bandwidth(), Instant::now());
        let piece_len = usize::try_from(bytes_per_s / REPORTS_PER_S).unwrap_or(usize::MAX).max(1);
        tokio::spawn(async move {
            while let Some((router, message, sent_at)) = queued.recv().await {
                idle_at = idle_at.max(sent_at);
                let mut left = len(&message);
                while left > piece_len && bandwidth.is_limited() {
                    idle_at = bandwidth.transmit(idle_at, piece_len).await;
                    left -= piece_len;
                    router.report_receiving(from, to);
                }
                idle_at = bandwidth.transmit(idle_at, left).await;
                router.deliver(from, to, vec![message]);
            }
        });
        link
    }

    /// Queues a message, which enters the link after `delay`.
    pub(super) fn send(&self, router: &LocalRouter, message: Message, delay: Duration) {
        let _ = self.queue.try_send((router.clone(), message, Instant::now() + delay));
    }

    pub(super) fn bandwidth(&self) -> Bandwidth {
        Bandwidth(self.bytes_per_s.subscribe())
    }
}

/// The bandwidth of a link, which is unlimited once the link has been dropped.
pub(super) struct Bandwidth(watch::Receiver<u64>);

impl Bandwidth {
    fn is_limited(&self) -> bool {
        self.0.has_changed().is_ok()
    }

    /// Waits for a transmission of `len` bytes that begins at `start`, and returns when it was due to end.
    pub(super) async fn transmit(&mut self, start: Instant, len: usize) -> Instant {
        let end = start + Duration::from_secs_f64(len as f64 / *self.0.borrow() as f64);
        let _ = timeout_at(end, self.0.changed()).await;
        end
    }
}

fn len(message: &Message) -> usize {
    let payload: usize = match &message.body {
        Body::Append(append) => append.entries.iter().map(Entry::encoded_len).sum(),
        Body::Results { responses, .. } => responses.iter().map(Bytes::len).sum(),
        _ => 0,
    };
    HEADER_LEN + payload
}
