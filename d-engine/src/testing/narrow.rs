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
        tokio::spawn(async move {
            while let Some((router, message, sent_at)) = queued.recv().await {
                idle_at = bandwidth.transmit(idle_at.max(sent_at), len(&message)).await;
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
