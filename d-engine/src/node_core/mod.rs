//! [`NodeCore`], the state that a running node's callers, servers and background tasks share.

pub(crate) mod members;
mod reports;
mod requests;
pub(crate) mod tasks;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use d_engine_api::admission::Forward;
use d_engine_api::{ClientError, FailureKind, LeaderHint, PartNames, ReadMode, Reason, Reply, Result, Trace, Traced};
use d_engine_core::foreign_text::excerpt;
use d_engine_core::{Error, KEY_VALUE_MACHINE, KvCommand, KvRequest, StateMachine, UNNAMED_MACHINE};
use d_engine_raft::{NodeId, Rejection};
use futures_util::TryFutureExt as _;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::NodeConfig;
use crate::apply::access_floor::AccessFloor;
use crate::apply::machine::MachineHandle;
use crate::apply::read_pool::ReadPool;
use crate::event_loop::{Applied, EventLoop, Kind, NotAccepted, Permit, Refusal};
use crate::metrics::{Failure, StorageSizes, Work};
use crate::snapshots::store::SnapshotStore;
use crate::transport::{Attempt, Transport};
use crate::util::clock::Clock;
use crate::util::threads::{Panic, catch};
use crate::util::{spans, trace};
use crate::view::View;
use reports::listeners::Listeners;
use reports::metrics::Reporting;
use reports::observing::Observed;
use requests::app::App;
use requests::availability::Availability;
pub use requests::committed::Committed;
use requests::quota::Quotas;
pub(crate) use requests::service::Service;
#[cfg(feature = "server")]
pub(crate) use requests::service::take_peer_event;
pub(crate) use requests::write_checks::SHORT_COPY_BYTES;
pub use tasks::access::admin_recovery::recover_admin;
use tasks::checks::CheckRequest;
use tasks::membership::addresses::Addresses;
pub(crate) use tasks::revision_bump::{JUMP_MAX, SHORT_JUMP};

/// The highest [feature level](d_engine_core::KvCommand::feature_level) that this version can apply, which peers learn in the
/// handshake. Unlike the cluster's own level ([`d_engine_raft::FEATURE_LEVEL`]), it is not written to the log, so a node can be
/// downgraded.
pub(crate) const FEATURE_LEVEL: u32 = 4;

/// How long a call waits before it asks again, unless an election ends earlier.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// What callers, the server and the node's own tasks share.
pub(crate) struct NodeCore {
    pub(crate) config: NodeConfig,
    pub(crate) events: Arc<EventLoop>,
    pub(crate) view: Arc<View>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    applied: Arc<AtomicU64>,
    clock: Arc<dyn Clock>,
    work: Arc<Work>,
    pub(crate) members: members::Members,
    addresses: Mutex<Addresses>,
    /// The learners that this node promotes once they have caught up, with the index of the membership that added them.
    promotions: Mutex<std::collections::BTreeSet<(NodeId, u64)>>,
    #[cfg(feature = "server")]
    space: Mutex<crate::space::usage::SpaceTrend>,
    listeners: Listeners,
    pub(crate) standing: crate::standing::Published,
    availability: Availability,
    /// Whether the state awaited its jump when it was last checked. Only a state that the node starts with can.
    awaits_jump: AtomicBool,
    check_request: Arc<CheckRequest>,
    quotas: Quotas,
    own_limits: d_engine_core::StoreLimits,
    app: Option<App>,
    /// Held while metrics are reported.
    reporting: Mutex<Reporting>,
    /// As they were a few seconds ago; `None`: the node has no directory.
    storage_sizes: Mutex<Option<StorageSizes>>,
    observed: tokio::sync::Mutex<Observed>,
    /// Tasks of the node itself; they end with it.
    tasks: Mutex<JoinSet<()>>,
    /// Released at the end, so that the machine's directory is free although handles of the node remain.
    machine: Arc<MachineHandle>,
    /// Whether reads run on the caller's thread. Otherwise they may block, and run on `reads`.
    never_waits: bool,
    reads: Arc<ReadPool>,
    is_key_value: bool,
    names: PartNames,
    /// Whether the state machine implements the key-value API. For an unnamed one, the first key-value request finds out.
    speaks_key_value: Arc<OnceLock<bool>>,
    /// A linearizable read has succeeded since the start.
    has_caught_up: AtomicBool,
}

/// What a [`NodeCore`] is made of.
pub(crate) struct Parts {
    pub(crate) config: NodeConfig,
    pub(crate) events: Arc<EventLoop>,
    pub(crate) view: Arc<View>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) applied: Arc<AtomicU64>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) work: Arc<Work>,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) access_floor: Arc<AccessFloor>,
    pub(crate) names: PartNames,
    pub(crate) log_limits: d_engine_core::StoreLimits,
}

impl NodeCore {
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts { config, machine, names, applied, .. } = parts;
        let handle = Arc::new(MachineHandle::new(&machine));
        Self {
            reads: ReadPool::new(Arc::clone(&handle), config.limits.max_inflight_proposals),
            never_waits: machine.never_waits(),
            reporting: Mutex::new(Reporting::of_node(config.node.id)),
            storage_sizes: Mutex::default(),
            availability: Availability::new(&config, applied.load(Ordering::Acquire), parts.access_floor),
            awaits_jump: AtomicBool::new(machine.key_value_counts().is_some_and(|counts| counts.awaits_jump)),
            check_request: Arc::default(),
            own_limits: parts.log_limits.and(machine.store_limits()),
            quotas: Quotas::new(&config),
            app: App::of(&*machine),
            config,
            events: parts.events,
            view: parts.view,
            transport: parts.transport,
            snapshots: parts.snapshots,
            clock: parts.clock,
            work: parts.work,
            applied,
            members: members::Members::default(),
            addresses: Mutex::default(),
            promotions: Mutex::default(),
            #[cfg(feature = "server")]
            space: Mutex::default(),
            listeners: Listeners::default(),
            standing: crate::standing::Published::default(),
            observed: tokio::sync::Mutex::default(),
            tasks: Mutex::default(),
            is_key_value: machine.is_key_value(),
            machine: handle,
            speaks_key_value: Arc::new(match names.state_machine.as_str() {
                UNNAMED_MACHINE => OnceLock::new(),
                name => OnceLock::from(name == KEY_VALUE_MACHINE),
            }),
            names,
            has_caught_up: AtomicBool::new(false),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.node.id
    }

    /// Index of the last applied entry.
    fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.config.request_timeout()
    }

    /// Proposes a command and waits until it is applied; passes it on, once, if another node leads.
    ///
    /// One `async` block, because each nested `async fn` keeps its arguments twice. A future of more than 1 KiB misses the
    /// allocator's thread cache, and each of its cache lines moves between processors with the task.
    fn propose_until(
        &self,
        command: Bytes,
        forward: Forward,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply>> {
        let trace = spans::write(self.id(), command.len());
        let attempts = async move {
            let _permit = self.admit_write(command.len())?;
            if self.awaits_jump() {
                self.wait_until_loaded().await?;
            }
            let mut is_in_doubt = false;
            let error = loop {
                match self.view.leader() {
                    Some(leader) if leader != self.id() && forward == Forward::ToLeader => {
                        if let Err(error) = self.check_reaches(leader) {
                            break error;
                        }
                        let forwarded = match self.is_for_app(&command) {
                            true => self.forward_for_app(leader, &command, deadline),
                            false => self.transport.propose(leader, command.clone(), deadline),
                        };
                        match forwarded.await {
                            Ok(Attempt::Done(reply)) => {
                                spans::passed_on(leader, &reply);
                                return Ok(reply);
                            }
                            Ok(Attempt::NotLeader) => {}
                            Err(ClientError::Unknown) if self.is_idempotent(&command) => is_in_doubt = true,
                            Err(error) => break error,
                        }
                    }
                    None if self.view.failure().is_some() => break self.ended(),
                    None if forward == Forward::ToLeader => {}
                    _ => {
                        trace::reached("enter", self.id(), 0);
                        let _reservation = match self.needs_checks(std::slice::from_ref(&command)) {
                            true => match Box::pin(self.check_write(&command)).await {
                                Ok(reservation) => reservation,
                                Err(error) => break error,
                            },
                            false => None,
                        };
                        let attempt = if self.is_for_app(&command) {
                            self.propose_for_app(&command, deadline).await
                        } else {
                            let reply = match self
                                .serving()
                                .and_then(|events| Ok(events.propose(command.clone(), deadline)?))
                            {
                                Ok(proposed) => proposed.reply(),
                                Err(error) => break error,
                            };
                            self.outcome_here(reply.await)
                        };
                        match attempt {
                            Ok(Attempt::Done(reply)) => return Ok(reply),
                            Ok(Attempt::NotLeader) if forward == Forward::Never => break self.not_leader(),
                            Ok(Attempt::NotLeader) => {}
                            Err(error) => break error,
                        }
                    }
                }
                // Boxed, or the future of every call would carry the room for its timer.
                if let Err(error) = Box::pin(self.wait_for_leader(deadline)).await {
                    break error;
                }
            };
            // Once an attempt may have been applied, no later error may claim that the write had no effect.
            Err(if is_in_doubt { ClientError::Unknown } else { error })
        };
        let failed = |error: &ClientError| {
            Trace::current_failed(error);
            self.note_failure(error);
        };
        Traced::new(trace, attempts.inspect_err(failed))
    }

    /// Whether a command may be proposed again although it may already have been applied.
    fn is_idempotent(&self, command: &Bytes) -> bool {
        let is_keep_alive = |request: KvRequest| matches!(request.command, KvCommand::LeaseKeepAlive { .. });
        self.is_known_to_speak_key_value() && KvRequest::decode_bytes(command.clone()).is_ok_and(is_keep_alive)
    }

    fn admit_write(&self, len: usize) -> Result<Permit<'_>> {
        let limit = self.config.max_command_bytes();
        if len > limit {
            return Err(Reason::TooLarge { len: len as u64, limit: limit as u64 }.into());
        }
        Ok(self.serving()?.admit(Kind::Write, len)?)
    }

    /// What the reply of this node's own event loop to a write means.
    fn outcome_here(&self, reply: Result<Applied, Refusal>) -> Result<Attempt<Reply>> {
        if let Ok(applied) = &reply {
            trace::reached("answer", self.id(), applied.at.index);
        }
        outcome_of_write(reply.map(|Applied { at, response }| Reply { at, response }))
    }

    /// Asks the state machine.
    pub(crate) async fn read(&self, query: Bytes, mode: ReadMode) -> Result<Reply> {
        if !self.never_waits && self.app_query_in(&query).is_none() {
            return Box::pin(self.read_on_pool(query, mode)).await;
        }
        self.make_fresh(query.len(), mode).await?;
        let Some(asked) = self.app_query_in(&query).map(|query| self.ask_app(query)) else {
            return self.read_here(query);
        };
        asked.await.map(|(at, answer)| Reply { at, response: answer.encode() })
    }

    /// Asks the state machine for a key.
    pub(crate) async fn read_bytes(&self, key: &[u8], mode: ReadMode) -> Result<Option<Bytes>> {
        if !self.never_waits {
            return Box::pin(self.read_bytes_on_pool(key.to_vec(), mode)).await;
        }
        self.make_fresh(key.len(), mode).await?;
        self.with_machine(|machine| machine.get_bytes(key))
    }

    fn read_here(&self, query: Bytes) -> Result<Reply> {
        let (response, at) = self.with_machine(|machine| machine.read_at(query))?;
        Ok(Reply { at, response })
    }

    /// Returns once this node's own copy is as fresh as `mode` asks for. A call of `bytes` waits meanwhile.
    async fn make_fresh(&self, bytes: usize, mode: ReadMode) -> Result<()> {
        if !self.is_fresh(mode) {
            let _permit = self.serving()?.admit(Kind::Other, bytes)?;
            if mode == ReadMode::Local && self.has_state() {
                self.wait_until_loaded().await?;
            } else {
                self.confirm_read(mode == ReadMode::Lease).await?;
            }
        }
        self.machine.count_read(mode);
        Ok(())
    }

    /// Whether this node's own copy is as fresh as `mode` asks for without asking other nodes.
    fn is_fresh(&self, mode: ReadMode) -> bool {
        match mode {
            _ if self.awaits_jump() => false,
            ReadMode::Local => self.has_state() && !self.snapshots.is_loading(),
            ReadMode::Lease => {
                let index = self.view.lease.read_index(&*self.clock);
                index.is_some_and(|index| self.applied() >= index) && self.events.takes_calls()
            }
            ReadMode::Linearizable => false,
        }
    }

    /// Returns once everything that was answered before the call is applied here (§6.4): confirmed by a round of messages, or by
    /// the lease if `by_lease` and there is one.
    pub(crate) async fn confirm_read(&self, by_lease: bool) -> Result<()> {
        let deadline = self.deadline();
        if self.awaits_jump() {
            self.wait_until_loaded().await?;
        }
        loop {
            trace::reached("enter", self.id(), 0);
            let reply = self.serving()?.read(by_lease, deadline)?.reply().await;
            if let Attempt::Done(()) = self.outcome_of_read(reply)? {
                // Loaded first, so that readers on several cores do not all write one cache line.
                if !self.has_caught_up.load(Ordering::Relaxed) {
                    self.has_caught_up.store(true, Ordering::Release);
                }
                trace::reached("answer", self.id(), 0);
                return Ok(());
            }
            Box::pin(self.wait_for_leader(deadline)).await?;
        }
    }

    /// Waits until another leader is known, or it is time to ask the same one again.
    ///
    /// # Errors
    /// The deadline has passed.
    async fn wait_for_leader(&self, deadline: Instant) -> Result<()> {
        self.serving()?;
        let mut leadership = self.view.leadership();
        let again = deadline.min(Instant::now() + RETRY_INTERVAL);
        let known = async {
            let before = *leadership.borrow_and_update();
            leadership.wait_for(|now| now.leader.is_some() && *now != before).await.map(|_| ())
        };
        // A leader that is found, a node that ended, the time to ask again: the caller looks.
        let _ = tokio::time::timeout_at(again, known).await;
        if Instant::now() >= deadline { Err(ClientError::unavailable(self.situation())) } else { Ok(()) }
    }

    /// Counts a write that is answered with an error.
    fn note_failure(&self, error: &ClientError) {
        self.work.failed(match error {
            // A redirect: the client sends the write to the leader.
            ClientError::NotLeader { leader: Some(_) } => return,
            ClientError::Busy => Failure::Busy,
            ClientError::Unknown => Failure::Unknown,
            ClientError::Rejected { why: Reason::QuotaExceeded { .. } } => Failure::NoSpace,
            ClientError::Rejected { .. } => Failure::Rejected,
            ClientError::NotLeader { .. } => Failure::NotLeader,
            ClientError::ShuttingDown => Failure::Stopping,
            ClientError::Unavailable { .. } if self.lacks_space() => Failure::NoSpace,
            ClientError::Unavailable { .. } if self.view.leader().is_none() => Failure::NoLeader,
            _ => Failure::Unavailable,
        });
    }

    fn lacks_space(&self) -> bool {
        self.view.status().full.is_some() && self.events.shortage() != FailureKind::Backend
            || self.view.space.is_short()
    }

    /// The event loop, while callers are served.
    fn serving(&self) -> Result<&EventLoop> {
        if !self.events.takes_calls() {
            return Err(self.ended());
        }
        self.standing.exclusion().map_or(Ok(&*self.events), |why| Err(ClientError::unavailable(why)))
    }

    /// What the reply to a call without an effect means.
    fn outcome_of_read<T>(&self, reply: Result<T, Refusal>) -> Result<Attempt<T>> {
        match reply {
            Err(Refusal::Unknown(why)) => Err(ClientError::unavailable(why)),
            Err(Refusal::Stopping) => Err(self.ended()),
            Err(Refusal::TimedOut) => Err(ClientError::unavailable(self.situation())),
            reply => outcome_of_write(reply),
        }
    }

    /// The error of calls to a node that has ended.
    fn ended(&self) -> ClientError {
        match self.view.failure() {
            Some(why) => ClientError::unavailable(self.stopped_because(why)),
            None => ClientError::ShuttingDown,
        }
    }

    fn not_leader(&self) -> ClientError {
        let leader = self.view.leader().filter(|leader| *leader != self.id());
        let hint = |node| LeaderHint { node, address: self.view.address_of(node).unwrap_or_default() };
        ClientError::NotLeader { leader: leader.map(hint) }
    }

    fn with_machine<T>(&self, ask: impl FnOnce(&dyn StateMachine) -> Result<T, Error>) -> Result<T> {
        self.call_machine(ask)?.map_err(read_error)
    }

    /// Calls a method of the state machine that does not block. A panic fails only that request.
    fn call_machine<T>(&self, call: impl FnOnce(&dyn StateMachine) -> T) -> Result<T> {
        match catch(|| self.machine.ask(call)) {
            Ok(answer) => answer.ok_or_else(|| self.ended()),
            Err(panic) => Err(self.machine_panicked(panic)),
        }
    }

    #[cold]
    fn machine_panicked(&self, panic: Panic) -> ClientError {
        let what = panic.for_caller(self.is_key_value || self.is_known_to_speak_key_value());
        let why = format!("the state machine panicked on this request: {what}");
        // In the built-in state machine, the cause is this node's storage. A custom one would panic on any other node too.
        if self.is_key_value { ClientError::unavailable(why) } else { ClientError::malformed(why) }
    }

    /// Keeps further requests from the state machine, and blocks until the reads in flight have ended.
    pub(crate) fn release_machine(&self) {
        self.machine.release();
        while !self.reads.is_idle() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn read_error(error: Error) -> ClientError {
    match error {
        Error::Unsupported { what } => Reason::Unsupported { why: excerpt(what) }.into(),
        Error::Invalid { why } => ClientError::malformed(excerpt(why)),
        other => ClientError::unavailable(format!("cannot read from the state machine: {other}")),
    }
}

/// What the reply to a write means, which may have had an effect.
fn outcome_of_write<T>(reply: Result<T, Refusal>) -> Result<Attempt<T>> {
    match reply {
        Ok(done) => Ok(Attempt::Done(done)),
        // A transfer usually takes milliseconds, so the request waits for the next leader instead of failing.
        Err(Refusal::Rejected(Rejection::NotLeader { .. } | Rejection::HandingOver)) => Ok(Attempt::NotLeader),
        Err(Refusal::Rejected(rejection)) => Err(rejection.into()),
        Err(Refusal::Unknown(why)) => {
            tracing::debug!(why, "the outcome of a write is unknown");
            Err(ClientError::Unknown)
        }
        // Accepted and not answered: it may be in the log.
        Err(Refusal::Stopping | Refusal::TimedOut) => Err(ClientError::Unknown),
    }
}

impl From<NotAccepted> for ClientError {
    fn from(why: NotAccepted) -> Self {
        match why {
            NotAccepted::Busy => Self::Busy,
            NotAccepted::Closed => Self::ShuttingDown,
        }
    }
}
