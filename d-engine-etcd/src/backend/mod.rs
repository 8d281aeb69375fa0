//! Adapts the node for the etcd services: shared state, per-request access, and etcd's forms of records and errors.

mod call;
pub(crate) mod convert;
pub(crate) mod errors;
mod keep_alive;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use d_engine::cluster::Leadership;
use d_engine::command::{AccessControl, KvAnswer, KvCommand, KvQuery};
use d_engine::{ClientError, Node, ReadMode};
use d_engine_core::sync::lock;
use d_engine_net::admission::{Caller, Gate, Proof};
use d_engine_net::outcome_of;
use futures_util::stream::BoxStream;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::proto::etcdserverpb::ResponseHeader;
pub(crate) use call::Call;
pub(crate) use keep_alive::KeepAlives;

pub(crate) type Result<T, E = Status> = std::result::Result<T, E>;
/// The requests or the responses of a streaming call.
pub(crate) type Messages<T> = BoxStream<'static, Result<T>>;

/// The version of etcd that clients see. Patroni parses it, and kubeadm requires 3.5.24. Before you raise it, read etcd's changelog
/// for changes that clients can observe.
pub(crate) const VERSION: &str = "3.5.30";
/// The version of the cluster, and of the format of snapshots.
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";
/// Bytes of one request that etcd accepts by default. A node's `limits.max_value_bytes` should be as large.
pub const REQUEST_BYTES: usize = 3 << 19;
/// How long revisions are kept unless an operator has chosen a time. Kubernetes itself compacts after 5 to 10 minutes.
const HISTORY: Duration = Duration::from_secs(600);
const PREPARE_AGAIN: Duration = Duration::from_millis(200);
/// Writes that wait while leadership is handed over, at most; further ones are refused.
const RETRIES_MAX: usize = 1_024;
/// Divides memory among the sorts of large ranges. A sort with fewer permits makes more passes over its range.
pub(crate) const SORT_PERMITS: usize = 16;

/// What all calls share.
pub(crate) struct Backend {
    pub(crate) node: Node,
    /// The caller of the server's own requests, to which access control does not apply.
    pub(crate) own: Arc<Caller>,
    /// `None` if the state machine has no users.
    pub(crate) control: Option<Arc<AccessControl>>,
    pub(crate) keep_alives: KeepAlives,
    /// Limits the threads that sort records and write snapshots.
    pub(crate) scans: Arc<Semaphore>,
    /// One thread hashes passwords, so that a flood of logins leaves the other cores alone.
    pub(crate) hashes: Arc<Semaphore>,
    /// The tokens of successful logins, by a hash of salt and password: etcdctl logs in several times for one command.
    pub(crate) logins: Arc<Mutex<HashMap<[u8; 32], String>>>,
    /// One thread adds up the sizes of files, for which no token is needed.
    pub(crate) sizes: Arc<Semaphore>,
    pub(crate) sorts: Arc<Semaphore>,
    pub(crate) stopping: watch::Sender<bool>,
    /// `Ok` once history is on; until then, why it is not.
    prepared: watch::Sender<Result<()>>,
    retries: Semaphore,
    /// The highest index of a write that this server has answered. A follower answers before it has applied the entry itself.
    answered: AtomicU64,
    leadership: watch::Receiver<Leadership>,
    cluster_id: OnceLock<u64>,
    /// Work that goes on when its call is cancelled.
    tasks: Mutex<JoinSet<()>>,
}

impl Backend {
    pub(crate) fn new(node: &Node, keep_alives: KeepAlives) -> Self {
        Self {
            node: node.clone(),
            own: Arc::new(Gate::new(node.service()).caller(Proof::Node, None)),
            control: node.service().access_control(),
            keep_alives,
            scans: Arc::new(Semaphore::new(4 * std::thread::available_parallelism().map_or(1, usize::from))),
            hashes: Arc::new(Semaphore::new(1)),
            logins: Arc::default(),
            sizes: Arc::new(Semaphore::new(1)),
            sorts: Arc::new(Semaphore::new(SORT_PERMITS)),
            stopping: watch::Sender::new(false),
            prepared: watch::Sender::new(Err(errors::NO_LEADER.into())),
            retries: Semaphore::new(RETRIES_MAX),
            answered: AtomicU64::new(0),
            leadership: node.watch_leadership(),
            cluster_id: OnceLock::new(),
            tasks: Mutex::default(),
        }
    }

    /// Turns history on and records this member's URLs, as soon as the cluster allows it.
    pub(crate) async fn prepare(&self, urls: String) {
        let mut has_warned = false;
        while let Err(error) = self.try_prepare(&urls).await {
            if matches!(error, ClientError::Rejected { .. }) && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!("the etcd API will reject writes until history is enabled: {error}");
            }
            self.prepared.send_modify(|prepared| *prepared = Err(self.status_of(error)));
            sleep(PREPARE_AGAIN).await;
        }
        self.prepared.send_modify(|prepared| *prepared = Ok(()));
    }

    async fn try_prepare(&self, urls: &str) -> Result<(), ClientError> {
        if self.node.history().await?.keep.is_none() {
            self.node.keep_history(Some(HISTORY)).await?;
        }
        if self.urls_of(self.node.id()).await? != urls {
            let command = KvCommand::Advertise { node: self.node.id(), urls: urls.to_owned().into() };
            outcome_of(self.node.propose(command.encode()).await?)?;
        }
        Ok(())
    }

    /// Waits for [`prepare`](Self::prepare): the revision of an earlier write could not be read again.
    pub(crate) async fn wait_until_prepared(&self) -> Result<()> {
        if self.prepared.borrow().is_err() {
            let patience = Duration::from_millis(self.node.config().limits.request_timeout_ms);
            // An error: the reason is returned next.
            let _ = timeout(patience, self.prepared.subscribe().wait_for(Result::is_ok)).await;
            return self.prepared.borrow().clone();
        }
        Ok(())
    }

    /// The client URLs of a member, separated by commas.
    pub(crate) async fn urls_of(&self, node: u64) -> Result<String, ClientError> {
        match self.own.ask(KvQuery::Advertised { node }, ReadMode::Local).await? {
            (_, KvAnswer::Advertised { urls }) => Ok(String::from_utf8_lossy(&urls).into_owned()),
            _ => Ok(String::new()),
        }
    }

    /// The header of a response; `revision` is the machine's.
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        let cluster_id = self.cluster_id.get().copied().unwrap_or_else(|| match self.node.status().cluster {
            0 => 0,
            id => *self.cluster_id.get_or_init(|| id as u64),
        });
        let raft_term = self.leadership.borrow().term;
        Some(ResponseHeader {
            cluster_id,
            member_id: self.node.id(),
            revision: convert::etcd_revision(revision),
            raft_term,
        })
    }

    /// The revisions that can be read. Even a local answer includes the writes that this server has answered, if a quorum is reached.
    pub(crate) async fn revisions(&self, mode: ReadMode) -> Result<Revisions> {
        let answered = self.answered.load(Ordering::Relaxed);
        let mut found = self.own.ask(KvQuery::History, mode).await;
        if found.as_ref().is_ok_and(|(at, _)| at.index < answered) {
            self.maybe_catch_up().await;
            found = self.own.ask(KvQuery::History, ReadMode::Local).await;
        }
        match found.map_err(|error| self.status_of(error))? {
            (_, KvAnswer::History { keep_ms, compacted, revision, .. }) => {
                Ok(Revisions { first: compacted, current: revision, has_history: keep_ms.is_some() })
            }
            _ => Err(errors::unexpected()),
        }
    }

    /// Waits until this node has applied what is committed, unless no quorum answers within an election timeout.
    pub(crate) async fn maybe_catch_up(&self) {
        if self.has_leader() {
            // An error: the caller goes on with the local copy, as etcd does.
            let _ = timeout(self.election_timeout(), self.node.history()).await;
        }
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leadership().leader.is_some()
    }

    pub(crate) fn leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// Completes after three election timeouts without a leader.
    pub(crate) async fn leader_lost(&self) {
        let mut leadership = self.leadership.clone();
        while leadership.wait_for(|now| now.leader.is_none()).await.is_ok() {
            if !matches!(
                timeout(3 * self.election_timeout(), leadership.wait_for(|now| now.leader.is_some())).await,
                Ok(Ok(_))
            ) {
                return;
            }
        }
    }

    pub(crate) async fn stopped(&self) {
        // The sender is this struct's own, so there is no error.
        let _ = self.stopping.subscribe().wait_for(|stopping| *stopping).await;
    }

    fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.node.config().raft.election_timeout_max_ms)
    }

    /// Bytes of one request, at most.
    pub(crate) fn request_bytes(&self) -> usize {
        REQUEST_BYTES.max(self.node.config().limits.max_value_bytes)
    }

    pub(crate) fn txn_ops_max(&self) -> usize {
        self.node.config().limits.max_txn_ops
    }

    pub(crate) fn is_access_on(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.version() != 0)
    }

    pub(crate) fn status_of(&self, error: ClientError) -> Status {
        errors::status_of(error, self.has_leader(), false)
    }

    /// Runs work of bounded time that must not end with its call.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(work, &runtime);
    }
}

/// Revisions of the machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Revisions {
    /// The first one that can be read; 0: nothing is compacted.
    pub(crate) first: u64,
    pub(crate) current: u64,
    pub(crate) has_history: bool,
}

/// Runs long work off the threads that carry heartbeats. The permit is held until the work ends, also if the call is cancelled.
pub(crate) async fn blocking<T: Send + 'static>(
    limit: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    let permit = Arc::clone(limit).acquire_owned().await;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    done.await.map_err(|_| errors::STOPPED.into())
}
