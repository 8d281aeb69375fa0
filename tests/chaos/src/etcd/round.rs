//! What the clients of one round share: connections, revisions, and their observations.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use d_engine_etcd::proto::etcdserverpb::ResponseHeader;
use d_engine_net::KeySpan;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::observed::Observed;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Round {
    /// One for each node.
    pub(super) channels: Vec<Channel>,
    /// The highest revision in an answer to a write or a list. No later call may be answered at a lower one.
    pub(super) acknowledged: AtomicI64,
    /// The highest revision that a watch of all keys has reached.
    pub(super) watched: AtomicI64,
    /// The highest revision whose compaction was asked for, answered or not.
    pub(super) compacted: AtomicI64,
    /// The revision at which the watchers end.
    pub(super) end: AtomicI64,
    stopped: watch::Sender<bool>,
    observed: Mutex<Observed>,
}

impl Round {
    /// A round that begins after `revision`.
    pub(super) fn new(addresses: &[String], revision: i64) -> Result<Arc<Self>, String> {
        let connect = |address| {
            Endpoint::from_shared(format!("http://{address}")).map(|to| to.timeout(CALL_TIMEOUT).connect_lazy())
        };
        Ok(Arc::new(Self {
            channels: addresses.iter().map(connect).collect::<Result<_, _>>().map_err(|error| error.to_string())?,
            acknowledged: revision.into(),
            watched: revision.into(),
            compacted: 0.into(),
            end: i64::MAX.into(),
            stopped: watch::Sender::new(false),
            observed: Mutex::default(),
        }))
    }

    pub(super) fn any_node(&self) -> Channel {
        self.channels[fastrand::usize(..self.channels.len())].clone()
    }

    pub(super) fn observed(&self) -> MutexGuard<'_, Observed> {
        self.observed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the revision of an answer, and returns it.
    pub(super) fn acknowledge(&self, header: Option<&ResponseHeader>) -> i64 {
        let revision = header.map_or(0, |header| header.revision);
        self.acknowledged.fetch_max(revision, Ordering::SeqCst);
        revision
    }

    /// Records a violation unless a fault explains the error. Returns whether one does.
    pub(super) fn check_error(&self, call: &str, status: &Status) -> bool {
        // Only errors that the client makes itself, of a broken connection or a timeout, have a source.
        let is_explained = std::error::Error::source(status).is_some()
            || matches!(
                status.code(),
                Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::ResourceExhausted
            );
        if !is_explained {
            self.observed().violations.push(format!("{call} was refused: {status}"));
        }
        is_explained
    }

    pub(super) fn stop(&self) {
        self.stopped.send_replace(true);
    }

    pub(super) fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Waits until the clients are to stop.
    pub(super) async fn stopped(&self) {
        // The sender is a field of this.
        let _ = self.stopped.subscribe().wait_for(|stopped| *stopped).await;
    }

    /// Waits for a random time up to `max`, or until the clients are to stop.
    pub(super) async fn pause(&self, max: Duration) {
        let _ = timeout(max.mul_f64(fastrand::f64()), self.stopped()).await;
    }
}

/// The `range_end` of all keys with this prefix.
pub(super) fn range_end(prefix: &'static str) -> Bytes {
    KeySpan::prefix(prefix).end.unwrap_or_default()
}
