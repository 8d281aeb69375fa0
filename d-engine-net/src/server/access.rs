//! Who may do what at this node. While access control is on, every call of a client goes through [`Guarded`].
//!
//! Calls that another node passes on were checked there.

mod starting;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d_engine_core::command::{
    AccessControl, AccessError, AccessNeed, CHOSEN_SESSION_MIN, EncodedPut, KeySpan, KvWatch, Permissions,
    RANDOM_LEASE_MIN,
};
use d_engine_core::{KvAnswer, KvCommand, KvQuery, KvRequest, LogId, WatchSink};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Request;

use super::identity::PeerIdentity;
use crate::api::{
    ClientError, Inspection, NodeReport, NodeService, NodeStatus, Operated, Operation, ReadMode, Reply, Result,
    SnapshotAnswer, SnapshotOffer, SnapshotSource, revision_query,
};
use crate::sync::lock;
use crate::wire::credentials::{says_node, token_of};
use starting::Starting;

/// Time for a node to learn which settings are in force before it refuses a call.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// The node behind its access control.
#[derive(Clone)]
pub(super) struct Gate {
    service: Arc<dyn NodeService>,
    /// `None`: the state machine has no users.
    control: Option<Arc<AccessControl>>,
    /// Says that the settings have changed.
    changed: Arc<watch::Sender<()>>,
    /// [`NodeService::has_caught_up`] has said yes.
    has_caught_up: Arc<AtomicBool>,
}

impl Gate {
    pub(super) fn new(service: Arc<dyn NodeService>) -> Self {
        let (control, changed) = (service.access_control(), Arc::new(watch::Sender::new(())));
        if let Some(control) = &control {
            let changed = Arc::clone(&changed);
            control.on_change(move || changed.send_replace(()));
        }
        Self { service, control, changed, has_caught_up: Arc::default() }
    }

    /// Whether callers are checked, or may turn out to be; two loads.
    pub(super) fn is_on(&self) -> bool {
        self.control.as_ref().is_some_and(|control| !self.has_caught_up() || control.version() != 0)
    }

    fn has_caught_up(&self) -> bool {
        if !self.has_caught_up.load(Ordering::Acquire) && self.service.has_caught_up() {
            self.has_caught_up.store(true, Ordering::Release);
        }
        self.has_caught_up.load(Ordering::Acquire)
    }

    /// The node itself, for what any caller may have.
    pub(super) fn node(&self) -> &Arc<dyn NodeService> {
        &self.service
    }

    /// Checks that a token is a user's, if callers are checked.
    pub(super) async fn check_token(&self, token: Option<String>) -> Result<()> {
        match &self.control {
            Some(control) if self.is_on() => self.guarded(control, Proof::Token(token)).check(&[]).await,
            _ => Ok(()),
        }
    }

    /// The node as the sender of `request` may use it, now and later.
    pub(super) fn door<T>(&self, request: &Request<T>) -> Door {
        let control = self.control.as_ref().filter(|_| !is_node(request));
        let guarded =
            control.map(|control| Arc::new(self.guarded(control, Proof::Token(token_of(request.metadata())))));
        Door { gate: self.clone(), guarded }
    }

    /// The node as a client may use it that has this proof of who it is.
    pub(super) fn door_for(&self, proof: Proof) -> Door {
        let guarded = self.control.as_ref().map(|control| Arc::new(self.guarded(control, proof)));
        Door { gate: self.clone(), guarded }
    }

    fn guarded(&self, control: &Arc<AccessControl>, proof: Proof) -> Guarded {
        let (node, control) = (Arc::clone(&self.service), Arc::clone(control));
        Guarded { node, control, proof, known: Mutex::default() }
    }
}

/// Whether a request comes from a node of the cluster, which has checked it. Without TLS it is believed: whoever reaches the port can
/// speak as a node there, by the framed protocol too.
fn is_node<T>(request: &Request<T>) -> bool {
    match PeerIdentity::of(request) {
        PeerIdentity::Node => true,
        PeerIdentity::Client => false,
        PeerIdentity::Plain => says_node(request.metadata()),
    }
}

/// What shows that a caller is a user.
pub enum Proof {
    /// The token that came with the call, if any.
    Token(Option<String>),
    /// The name in a certificate that the handshake has verified.
    Certificate(Arc<str>),
}

/// The node as one caller sees it.
#[derive(Clone)]
pub struct Door {
    gate: Gate,
    /// `None`: the caller is a node, or the state machine has no users.
    guarded: Option<Arc<Guarded>>,
}

impl Door {
    /// The node, with its checks if access control is on at this moment. Asked for each request.
    pub fn service(&self) -> Arc<dyn NodeService> {
        if self.is_starting() { Arc::new(Starting(self.clone())) } else { self.service_now() }
    }

    fn is_starting(&self) -> bool {
        self.guarded.is_some() && !self.gate.has_caught_up()
    }

    /// Waits until a node that has just started has the cluster's settings.
    async fn catch_up(&self) -> Result<()> {
        if self.is_starting() {
            self.gate.service.ask(revision_query(), ReadMode::Linearizable).await?;
        }
        Ok(())
    }

    /// The node by the settings that it has applied.
    fn service_now(&self) -> Arc<dyn NodeService> {
        match self.guarded() {
            Some(guarded) => Arc::clone(guarded) as _,
            None => Arc::clone(&self.gate.service),
        }
    }

    /// `None`: the caller may do everything at this moment.
    fn guarded(&self) -> Option<&Arc<Guarded>> {
        self.guarded.as_ref().filter(|guarded| guarded.control.version() != 0)
    }

    /// Checks that the caller may watch this.
    ///
    /// # Errors
    /// `Rejected` with an [`AccessError`].
    pub(super) async fn check_watch(&self, watch: &KvWatch) -> Result<()> {
        self.check_locally(watch.needs()).await
    }

    /// Checks that the caller has these rights; without any, that it is a user.
    ///
    /// # Errors
    /// `Rejected` with an [`AccessError`].
    pub async fn check(&self, needs: Vec<AccessNeed>) -> Result<()> {
        self.catch_up().await?;
        self.check_locally(needs).await
    }

    /// [`check`](Door::check) for what is answered from this node's own copy, and so needs no quorum.
    ///
    /// # Errors
    /// `Rejected` with an [`AccessError`].
    pub async fn check_locally(&self, needs: Vec<AccessNeed>) -> Result<()> {
        match self.guarded() {
            Some(guarded) => guarded.check_with_leases(needs).await,
            None => Ok(()),
        }
    }

    /// Who the caller is; `None` while access control is off, or if it is no user.
    pub fn user(&self) -> Option<String> {
        Some(self.guarded()?.permissions().ok()?.user().to_owned())
    }

    /// Completes when the caller may no longer watch this, with the reason. To be called before the watch begins.
    pub fn watch_refused(&self, watch: &KvWatch) -> impl Future<Output = ClientError> + Send + use<> {
        let (guarded, needs, mut changed) = (self.guarded.clone(), watch.needs(), self.gate.changed.subscribe());
        async move {
            // An error: the server has ended, and says so itself.
            while let Some(guarded) = &guarded
                && changed.changed().await.is_ok()
            {
                if let Err(error) = guarded.check_now(&needs) {
                    return error.into();
                }
            }
            std::future::pending().await
        }
    }
}

/// A node as far as one user may use it.
struct Guarded {
    node: Arc<dyn NodeService>,
    control: Arc<AccessControl>,
    proof: Proof,
    /// What the user may do, and the version of the settings in which that holds.
    known: Mutex<Option<(u64, Arc<Permissions>)>>,
}

impl Guarded {
    fn permissions(&self) -> Result<Arc<Permissions>, AccessError> {
        let mut known = lock(&self.known);
        match &*known {
            Some((version, permissions)) if *version == self.control.version() => Ok(Arc::clone(permissions)),
            _ => {
                let (version, permissions) = match &self.proof {
                    Proof::Token(token) => self.control.authenticate(token.as_deref())?,
                    Proof::Certificate(user) => self.control.permissions_of(user)?,
                };
                *known = Some((version, Arc::clone(&permissions)));
                Ok(permissions)
            }
        }
    }

    /// Checks by the settings that this node has applied.
    fn check_now(&self, needs: &[AccessNeed]) -> Result<(), AccessError> {
        self.permissions()?.check(needs)
    }

    /// Lets `check` decide by the settings that this node has applied; before it refuses, by those that were in force when the
    /// call came.
    async fn decide(&self, check: impl Fn(&Permissions) -> Result<(), AccessError> + Send + Sync) -> Result<()> {
        let now = || self.permissions().and_then(|permissions| check(&permissions));
        if now().is_ok() {
            return Ok(());
        }
        // A follower may not have applied yet what another node has answered. Without a quorum the refusal stands.
        let _ = timeout(CATCH_UP_MAX, self.node.ask(revision_query(), ReadMode::Linearizable)).await;
        Ok(now()?)
    }

    async fn check(&self, needs: &[AccessNeed]) -> Result<()> {
        self.decide(|permissions| permissions.check(needs)).await
    }

    /// Checks a command, and gives the one to propose.
    async fn checked(&self, command: Bytes) -> Result<Bytes> {
        if let Some(EncodedPut { key, .. }) = EncodedPut::of(&command) {
            let may_write = |permissions: &Permissions| match permissions.may_write(key) {
                true => Ok(()),
                false => Err(permissions.denial(&AccessNeed::Write(KeySpan::key(Bytes::copy_from_slice(key))))),
            };
            self.decide(may_write).await?;
            return Ok(command);
        }
        let mut request =
            KvRequest::decode_bytes(command.clone()).map_err(|error| ClientError::malformed(error.to_string()))?;
        self.check_with_leases(request.command.needs()).await?;
        request.command = match request.command {
            // Chosen at random, because who knows such an id may use the lease or the session.
            KvCommand::SessionOpen => KvCommand::SessionOpenAs { id: random()? | CHOSEN_SESSION_MIN },
            KvCommand::LeaseGrant { id: 0, ttl_ms } => {
                KvCommand::LeaseGrant { id: (random()? % RANDOM_LEASE_MIN) | RANDOM_LEASE_MIN, ttl_ms }
            }
            _ => return Ok(command),
        };
        Ok(request.encode())
    }

    /// Looks up the keys of leases, one lease at a time and only for a user. A lease with more keys than an answer holds is left to admins.
    async fn check_with_leases(&self, mut needs: Vec<AccessNeed>) -> Result<()> {
        let lease = |need: &AccessNeed| if let AccessNeed::WriteLease(id) = need { Some(*id) } else { None };
        let leases: BTreeSet<_> = needs.iter().filter_map(lease).collect();
        needs.retain(|need| lease(need).is_none());
        self.check(&needs).await?;
        if leases.is_empty() || self.permissions()?.is_admin() {
            return Ok(());
        }
        let mut mode = ReadMode::Linearizable;
        for id in leases {
            let needs = match self.node.ask(KvQuery::Lease { id, keys: true }, mode).await? {
                (_, KvAnswer::Lease { lease: Some(lease), .. }) if lease.key_count == lease.keys.len() as u64 => {
                    lease.keys.into_iter().map(|key| AccessNeed::Write(KeySpan::key(key))).collect()
                }
                // The state machine says that it does not exist.
                (_, KvAnswer::Lease { lease: None, .. }) => Vec::new(),
                _ => vec![AccessNeed::WriteLease(id)],
            };
            // The node's own copy is fresh now.
            mode = ReadMode::Local;
            self.check_now(&needs)?;
        }
        Ok(())
    }
}

fn random() -> Result<u64> {
    let failed = |error| {
        ClientError::unavailable(format!("the node failed to get random numbers from the operating system: {error}"))
    };
    getrandom::u64().map_err(failed)
}

/// Methods that are not here refuse, as the trait has them.
#[async_trait]
impl NodeService for Guarded {
    async fn propose(&self, command: Bytes, forwarded: bool) -> Result<Reply> {
        let command = self.checked(command).await?;
        self.node.propose(command, forwarded).await
    }

    async fn propose_checked(&self, command: Bytes, forwarded: bool) -> Result<Reply> {
        let command = self.checked(command).await?;
        self.node.propose_checked(command, forwarded).await
    }

    async fn propose_together(&self, commands: Vec<Bytes>) -> Vec<Result<Reply>> {
        let are_allowed = self.permissions().is_ok_and(|permissions| {
            commands.iter().all(|command| EncodedPut::of(command).is_some_and(|put| permissions.may_write(put.key)))
        });
        if are_allowed {
            return self.node.propose_together(commands).await;
        }
        join_all(commands.into_iter().map(|command| self.propose_checked(command, true))).await
    }

    async fn read(&self, query: Bytes, mode: ReadMode) -> Result<Reply> {
        let query = KvQuery::decode_bytes(query).map_err(|error| ClientError::malformed(error.to_string()))?;
        let (at, answer) = self.ask(query, mode).await?;
        Ok(Reply { at, response: answer.encode() })
    }

    async fn ask(&self, query: KvQuery, mode: ReadMode) -> Result<(LogId, KvAnswer)> {
        // Watches begin with it: any user may know the revision, though not the record.
        let needs = if query == revision_query() { Vec::new() } else { query.needs() };
        self.check(&needs).await?;
        let (at, mut answer) = self.node.ask(query, mode).await?;
        // Again: what was taken away before a linearizable read began is applied here by now.
        let permissions = self.permissions()?;
        permissions.check(&needs)?;
        match &mut answer {
            KvAnswer::Get { record, .. } => *record = record.take().filter(|record| permissions.may_read(&record.key)),
            KvAnswer::Lease { lease: Some(lease), .. } => lease.keys.retain(|key| permissions.may_read(key)),
            _ => {}
        }
        Ok((at, answer))
    }

    fn check_leads(&self) -> Result<()> {
        self.node.check_leads()
    }

    fn check_key_value(&self) -> Result<()> {
        self.node.check_key_value()
    }

    fn access_control(&self) -> Option<Arc<AccessControl>> {
        Some(Arc::clone(&self.control))
    }

    fn check_members_read(&self, command: &KvCommand) -> Result<()> {
        self.node.check_members_read(command)
    }

    async fn check_caller(&self) -> Result<()> {
        self.check(&[]).await
    }

    fn watch(&self, request: Bytes, sink: Box<dyn WatchSink>) -> Result<()> {
        let watch =
            KvWatch::decode_bytes(request.clone()).map_err(|error| ClientError::malformed(error.to_string()))?;
        self.check_now(&watch.needs())?;
        self.node.watch(request, sink)
    }

    fn status(&self) -> NodeStatus {
        self.node.status()
    }

    fn report(&self) -> NodeReport {
        self.node.report()
    }

    async fn confirmed_status(&self) -> Result<NodeStatus> {
        self.check(&[]).await?;
        self.node.confirmed_status().await
    }

    async fn inspect(&self, only_clocks: bool) -> Result<Inspection> {
        self.check(&[AccessNeed::Admin]).await?;
        self.node.inspect(only_clocks).await
    }

    fn max_value_len(&self) -> usize {
        self.node.max_value_len()
    }

    async fn operate(&self, operation: Operation, forwarded: bool) -> Result<Operated> {
        self.check(&[AccessNeed::Admin]).await?;
        self.node.operate(operation, forwarded).await
    }

    async fn take_snapshot(&self, _: SnapshotOffer) -> Result<SnapshotAnswer, String> {
        Err(AccessError::NodesOnly.to_string())
    }

    async fn fetch_snapshot(&self, local: bool) -> Result<Box<dyn SnapshotSource>> {
        self.check(&[AccessNeed::Admin]).await?;
        self.node.fetch_snapshot(local).await
    }
}
