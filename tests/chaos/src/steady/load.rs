//! The clients of `--steady`. Writers keep a fixed number of transactions in flight, so the nodes set the rate.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_net::{Client, ClientError, Delete, KvChange, Put, Reason, Txn, Watch, Watched};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::time::{sleep, timeout};

use crate::faults::{POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::security::Caller;

pub(super) const TTL: Duration = Duration::from_secs(2);
pub(super) const TTL_PREFIX: &str = "ttl/";
/// The first key of each transaction with TTLs. These keys sort by age.
pub(super) const FIRST_KEYS: &str = "ttl/000/";
const LOCK_TTL: Duration = Duration::from_secs(3);
const KEYS_PER_TXN: u64 = 128;
/// The transactions in flight with keys that expire, and with keys that are deleted by range.
const TTL_WRITERS: usize = 24;
const BULK_WRITERS: usize = 4;
/// More keys than a node deletes directly.
const TXNS_PER_DELETION: u64 = 36;
/// Data that stays, so that a snapshot is worth measuring: 8 MiB.
const RESIDENT_TXNS: u64 = 16;
const RESIDENT_VALUE_LEN: usize = 4 << 10;
/// The watcher reads for the first time, and is then away for the second.
const WATCH_TIME: Duration = Duration::from_secs(3);
const WATCH_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Load {
    pub(super) client: Client,
    /// The address of each node, with a client that knows no other.
    nodes: Vec<(String, Client)>,
    /// The origin of the times in the values.
    pub(super) started: Instant,
    next_txn: Cell<u64>,
    pub(super) ttl_keys: Cell<u64>,
    pub(super) deletions: Cell<u64>,
    pub(super) events: Cell<u64>,
    pub(super) compacted_watches: Cell<u64>,
    /// When the last put that the watcher has received was sent.
    pub(super) watched: Cell<Duration>,
    /// When the lease of the current lock is due.
    pub(super) lock_due: Cell<Option<Instant>>,
    /// How late the locks were at most that have been released since this was last taken.
    pub(super) lock_late: Cell<Duration>,
    pub(super) released_locks: Cell<u64>,
}

impl Load {
    pub(super) fn new(addresses: &[String]) -> Result<Self, String> {
        let client_of = |addresses: &[String]| Caller::default().client_without_session(addresses, RECOVERY_TIMEOUT);
        let node = |address: &String| Ok((address.clone(), client_of(std::slice::from_ref(address))?));
        Ok(Self {
            client: client_of(addresses)?,
            nodes: addresses.iter().map(node).collect::<Result<_, String>>()?,
            started: Instant::now(),
            next_txn: Cell::default(),
            ttl_keys: Cell::default(),
            deletions: Cell::default(),
            events: Cell::default(),
            compacted_watches: Cell::default(),
            watched: Cell::default(),
            lock_due: Cell::default(),
            lock_late: Cell::default(),
            released_locks: Cell::default(),
        })
    }

    /// Writes the data that stays, and turns history on.
    pub(super) async fn prepare(&self, history: Duration) -> Result<(), String> {
        let mut rng = fastrand::Rng::with_seed(0);
        for number in 0..RESIDENT_TXNS {
            let txn = (0..KEYS_PER_TXN).fold(Txn::new(), |txn, place| {
                let mut value = vec![0; RESIDENT_VALUE_LEN];
                rng.fill(&mut value);
                txn.then_put(format!("resident/{number}/{place}"), value)
            });
            self.client.txn(txn).await.map_err(|error| format!("cannot write the first keys: {error}"))?;
        }
        let kept = self.client.keep_history(Some(history)).await;
        kept.map(drop).map_err(|error| format!("history cannot be turned on: {error}"))
    }

    /// Runs until it is dropped, or returns a violation.
    pub(super) async fn run(&self) -> String {
        let writers = join_all((0..TTL_WRITERS).map(|_| self.write_ttl_keys()));
        tokio::select! {
            why = self.abandon_locks() => why,
            _ = async { tokio::join!(writers, self.fill_and_delete(), self.watch()) } => unreachable!("they never end"),
        }
    }

    async fn write_ttl_keys(&self) {
        loop {
            let number = self.next_txn.replace(self.next_txn.get() + 1);
            let sent = Bytes::from(self.started.elapsed().as_millis().to_string());
            let put = |place| Put::new(format!("{TTL_PREFIX}{place:03}/{number:010}"), sent.clone()).ttl(TTL);
            match self.client.txn((0..KEYS_PER_TXN).map(put).fold(Txn::new(), Txn::then)).await {
                Ok(_) => add(&self.ttl_keys, KEYS_PER_TXN),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn fill_and_delete(&self) {
        for round in 0_u64.. {
            let fill = async |number| {
                let put = |place| Put::new(format!("bulk/{round:06}/{number}/{place}"), vec![0; 100]);
                if self.client.txn((0..KEYS_PER_TXN).map(put).fold(Txn::new(), Txn::then)).await.is_err() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            stream::iter(0..TXNS_PER_DELETION).for_each_concurrent(BULK_WRITERS, fill).await;
            // The next deletion also covers the keys of one that has failed.
            add(&self.deletions, self.client.delete_range(Delete::prefix("bulk/")).await.is_ok().into());
        }
    }

    /// Follows the first keys, and keeps falling behind so that the node has to replay changes.
    async fn watch(&self) {
        let mut since = 1;
        loop {
            if let Ok(Err(ClientError::Rejected { why: Reason::Compacted { first_revision } })) =
                timeout(WATCH_TIME, self.follow(&mut since)).await
            {
                add(&self.compacted_watches, (since > 1).into());
                since = first_revision;
            } else {
                sleep(WATCH_PAUSE).await;
            }
        }
    }

    /// Watches on the leader, because a follower would add its own lag, which is sampled separately.
    async fn follow(&self, since: &mut u64) -> Result<(), ClientError> {
        let Some(leader) = self.leader().await else { return Ok(()) };
        let mut watcher = leader.watch(Watch::prefix(FIRST_KEYS).since(*since)).await?;
        loop {
            let Watched::Changes { revision, changes, more } = watcher.next().await? else { continue };
            add(&self.events, changes.len() as u64);
            *since = revision + u64::from(!more);
            if let Some(KvChange::Put { record, .. }) = changes.last() {
                self.watched.set(sent_at(&record.value));
            }
        }
    }

    async fn leader(&self) -> Option<&Client> {
        for (address, client) in &self.nodes {
            if client.status_of(address).await.is_ok_and(|status| status.is_leader()) {
                return Some(client);
            }
        }
        None
    }

    /// Takes one lock after another, and never renews it. Returns if one is released early.
    async fn abandon_locks(&self) -> String {
        loop {
            let asked = Instant::now();
            let held = self.abandon_lock().await;
            let due = self.lock_due.take();
            let (Ok(()), Some(due)) = (held, due) else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            if asked.elapsed() < LOCK_TTL {
                return format!("a lease of {LOCK_TTL:?} expired after {} ms", asked.elapsed().as_millis());
            }
            self.lock_late.set(self.lock_late.get().max(due.elapsed()));
            add(&self.released_locks, 1);
        }
    }

    /// Returns once the lock is free again.
    async fn abandon_lock(&self) -> Result<(), ClientError> {
        let lease = self.client.lease_grant(LOCK_TTL).await?;
        self.lock_due.set(Some(Instant::now() + LOCK_TTL));
        let key = format!("lock/{}", lease.id);
        self.client.put_with(Put::new(key.clone(), "").lease(lease.id)).await?;
        // A watch might be served by the member that is catching up.
        while self.client.get(key.clone()).await?.value.is_some() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// When the key with this value was sent, counted from [`Load::started`].
pub(super) fn sent_at(value: &[u8]) -> Duration {
    let milliseconds = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    Duration::from_millis(milliseconds.expect("the writers store a time in each key with a TTL"))
}

fn add(counter: &Cell<u64>, more: u64) {
    counter.set(counter.get() + more);
}
