//! The link to one peer: a queue of messages, and a connection that is opened again whenever it breaks.

mod connection;
mod frames;
mod outbox;
mod queue;
mod socket;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, TryLockError};
use std::time::Duration;

use d_engine_raft::Message;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::{PeerEvent, PeersInner};
use crate::sync::lock;
use crate::traffic::PeerTraffic;
use connection::{Progress, Writer};
use queue::{MESSAGES_LEN_MAX, Queue, message_len};
pub(super) use socket::Writer as SocketWriter;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// While the queue is empty.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// While messages are queued: a peer that restarted is connected again within this time.
const BACKOFF_MAX_QUEUED: Duration = Duration::from_millis(400);
/// After a connection that lasted this long, causes are logged again and the first retry is quick.
const STABLE: Duration = Duration::from_secs(1);
/// Different causes of failure that are logged between two stable connections; each once.
const LOGGED_MAX: usize = 8;
/// Bytes that the sender's thread writes itself, at most: copying more takes longer than waking the link's task.
const FLUSHED_LEN_MAX: usize = 128 << 10;

/// One peer, with its queue and its connection.
pub(crate) struct Link {
    to: u64,
    queue: Mutex<Queue>,
    /// Writes to the connection, while the peer has accepted one.
    writer: Mutex<Option<Writer>>,
    /// A message was dropped that no frame can carry; logged once.
    oversized: AtomicBool,
    /// Messages are queued that the sender's thread has not written.
    filled: Notify,
    /// The peer is known to run: end the pause before the next attempt.
    dial_now: Notify,
    /// `None`: the peer is no longer a member.
    wanted: watch::Sender<Option<Wanted>>,
    /// The peer that is connected now.
    reached: Mutex<Option<Reached>>,
    traffic: Arc<PeerTraffic>,
}

/// The peer to connect to, and its possible addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Wanted {
    /// The preferred one first.
    pub(crate) addresses: Vec<String>,
    /// Id of the data directory; 0: any.
    pub(crate) incarnation: u128,
}

impl Wanted {
    pub(crate) fn is(&self, incarnation: u128) -> bool {
        self.incarnation == 0 || self.incarnation == incarnation
    }

    /// Whether a new connection would reach nothing better.
    fn is_met_by(&self, reached: &Reached) -> bool {
        self.is(reached.incarnation) && self.addresses.contains(&reached.address)
    }
}

/// The peer at the other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Reached {
    address: String,
    /// What `address` resolved to, unless the application's dialer has opened the connection.
    at: Option<SocketAddr>,
    incarnation: u128,
}

impl Link {
    pub(crate) fn new(to: u64, wanted: Wanted, traffic: Arc<PeerTraffic>) -> Self {
        Self {
            to,
            queue: Mutex::default(),
            writer: Mutex::default(),
            oversized: AtomicBool::new(false),
            filled: Notify::new(),
            dial_now: Notify::new(),
            wanted: watch::Sender::new(Some(wanted)),
            reached: Mutex::default(),
            traffic,
        }
    }

    pub(crate) fn to(&self) -> u64 {
        self.to
    }

    /// Queues a message for the next [`flush`](Link::flush).
    pub(crate) fn queue(&self, message: Message, peers: &PeersInner) {
        let len = message_len(&message);
        if len > MESSAGES_LEN_MAX {
            return self.drop_oversized(len);
        }
        let mut queue = lock(&self.queue);
        if !queue.is_full_for(len) {
            return queue.push(message, len);
        }
        let first = !std::mem::replace(&mut queue.overflowed, true);
        drop(queue);
        if first {
            self.traffic.send_failures.add(1);
            let why = "the send queue for this peer is full, so some messages were dropped".to_owned();
            (peers.sink)(PeerEvent::Unreachable { to: self.to, why });
        }
    }

    /// Writes the queue to the socket on the caller's thread, as far as the socket has room; the link's task writes the
    /// rest.
    pub(crate) fn flush(&self) {
        let queued = lock(&self.queue).len();
        if queued == 0 {
            return;
        }
        let progress = match self.writer.try_lock() {
            Ok(mut writer) if queued <= FLUSHED_LEN_MAX => writer.as_mut().map(|writer| writer.write(&self.queue)),
            Err(TryLockError::Poisoned(_)) | Ok(_) => None,
            // The link's task writes, and may have taken the queue before this message was in it.
            Err(TryLockError::WouldBlock) => None,
        };
        if progress != Some(Progress::Done) {
            self.filled.notify_one();
        }
    }

    /// A message that no frame can carry would break the connection, and every later one after Raft sends it again.
    fn drop_oversized(&self, len: usize) {
        if !self.oversized.swap(true, Ordering::Relaxed) {
            tracing::error!(
                peer = self.to,
                len,
                limit = MESSAGES_LEN_MAX,
                "dropping messages that exceed the maximum message size, which is not configurable; the log contains \
                 entries that are too large to replicate"
            );
        }
    }

    pub(crate) fn set_wanted(&self, wanted: Wanted) {
        self.wanted.send_if_modified(|current| {
            let changed = current.as_ref() != Some(&wanted);
            *current = Some(wanted);
            changed
        });
    }

    /// Calls `f` with the address at which the peer is connected, as given and as resolved, if it has the wanted data directory.
    pub(crate) fn with_reached<T>(&self, f: impl FnOnce(&str, Option<SocketAddr>) -> T) -> Option<T> {
        let reached = lock(&self.reached);
        let reached = reached.as_ref()?;
        let is_wanted = self.wanted.borrow().as_ref().is_some_and(|wanted| wanted.is(reached.incarnation));
        is_wanted.then(|| f(&reached.address, reached.at))
    }

    pub(crate) fn close(&self) {
        self.wanted.send_replace(None);
    }

    /// Ends the pause before the next attempt, because a peer with this data directory is running. If that peer is the member, also
    /// ends a connection to any other data directory.
    pub(crate) fn dial_now(&self, incarnation: u128) {
        if lock(&self.reached).as_ref().is_some_and(|reached| reached.incarnation != incarnation) {
            self.wanted.send_if_modified(|wanted| wanted.as_ref().is_some_and(|it| it.incarnation == incarnation));
        }
        self.dial_now.notify_one();
    }

    /// Connects, sends, and connects again, until the link is closed or the peers are shut down.
    pub(crate) async fn run(self: Arc<Self>, peers: Arc<PeersInner>) {
        let mut wanted = self.wanted.subscribe();
        let mut failures = 0;
        let mut logged = Vec::new();
        let mut last: Option<Reached> = None;
        loop {
            let target = wanted.borrow_and_update().clone();
            let Some(mut target) = target else { return };
            if let Some(last) = last.as_ref().filter(|last| target.is_met_by(last)) {
                // The peer most likely is where it was a moment ago.
                target.addresses.retain(|address| *address != last.address);
                target.addresses.insert(0, last.address.clone());
            }
            let opened = tokio::select! {
                () = peers.stopped() => return,
                _ = wanted.changed() => continue,
                opened = connection::open(&self, &peers, &target) => opened,
            };
            let why = match opened {
                Ok((connection, reached)) => {
                    let since = Instant::now();
                    tracing::info!(peer = self.to, address = %reached.address, "peer connected");
                    *lock(&self.reached) = Some(reached.clone());
                    (peers.sink)(PeerEvent::Connected { to: self.to });
                    let why = tokio::select! {
                        () = peers.stopped() => return,
                        () = outdated(&mut wanted, &reached) => "the peer's address changed".to_owned(),
                        why = connection.run(&peers) => why,
                    };
                    *lock(&self.reached) = None;
                    last = Some(reached);
                    if since.elapsed() >= STABLE {
                        failures = 0;
                        logged.clear();
                    }
                    self.forget_dial_now();
                    why
                }
                Err(why) => why,
            };
            // Nothing is wrong with a peer that this link no longer needs, and a newer link may already be connected to it.
            if wanted.borrow().is_none() {
                return;
            }
            if logged.len() < LOGGED_MAX && !logged.contains(&why) {
                tracing::warn!(peer = self.to, address = target.addresses.join(","), "peer unreachable: {why}");
                logged.push(why.clone());
            }
            self.report(&peers, why);
            self.back_off(&peers, &mut wanted, failures).await;
            failures += 1;
        }
    }

    /// Empties the queue, since Raft sends again what still matters, and reports the failure.
    fn report(&self, peers: &PeersInner, why: String) {
        *lock(&self.queue) = Queue::default();
        self.traffic.send_failures.add(1);
        (peers.sink)(PeerEvent::Unreachable { to: self.to, why });
    }

    /// Drops a [`dial_now`](Link::dial_now) that came while the peer was connected: it must not shorten the next pause.
    fn forget_dial_now(&self) {
        let stored = std::pin::pin!(self.dial_now.notified());
        // Enabling takes a stored permit.
        stored.enable();
    }

    /// Pauses, longer after each failure, and shorter while messages are queued.
    async fn back_off(&self, peers: &PeersInner, wanted: &mut watch::Receiver<Option<Wanted>>, failures: u32) {
        let base = BACKOFF_MIN * 2_u32.pow(failures.min(6));
        let jittered = |limit: Duration| base.min(limit).mul_f64(0.5 + fastrand::f64() / 2.0);
        let since = Instant::now();
        let (end_queued, end) = (since + jittered(BACKOFF_MAX_QUEUED), since + jittered(BACKOFF_MAX));
        let queued = async {
            while lock(&self.queue).is_empty() {
                self.filled.notified().await;
            }
            sleep_until(end_queued).await;
        };
        tokio::select! {
            () = sleep_until(end) => {}
            () = queued => {}
            () = self.dial_now.notified() => {}
            _ = wanted.changed() => wanted.mark_changed(),
            () = peers.stopped() => {}
        }
    }
}

/// Completes when a connection is no longer the wanted one.
async fn outdated(wanted: &mut watch::Receiver<Option<Wanted>>, reached: &Reached) {
    let is_outdated = |wanted: &Option<Wanted>| wanted.as_ref().is_none_or(|wanted| !wanted.is_met_by(reached));
    // A connection to another data directory than the wanted one ends with the next change, which may bring the right
    // address.
    let was_second_best = is_outdated(&wanted.borrow());
    loop {
        if wanted.changed().await.is_err() || was_second_best || is_outdated(&wanted.borrow_and_update()) {
            return wanted.mark_changed();
        }
    }
}
