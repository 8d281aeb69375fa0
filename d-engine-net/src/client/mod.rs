//! The client, which finds the leader and follows it.

mod connection;
mod download;
mod framed;
mod grpc;
mod login;
mod pipeline;
mod search;
mod watch;

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d_engine_core::command::KvWatch;
use d_engine_core::{KvAnswer, KvOutcome, KvQuery, KvRequest, LogId};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::api::{
    AccessToken, ClientError, ClusterObserver, Digest, Inspection, KeyValue, KvCalls, NodeReport, NodeStatus, Operated,
    Operation, ReadMode, Reply, Result, SessionCalls, WatchStream, answer_of, half_way_to, outcome_of,
};
use crate::sync::lock;
use crate::tls::{ClientTls, NodeTls, Security};
use crate::wire::channel::{HTTPS, endpoint, host_and_port, stream_end};
use crate::wire::convert::{mode_to_wire, status_to_error};
use crate::wire::credentials::Credentials;
use crate::wire::v1;
use crate::wire::v1::request::Op;
pub use connection::Connection;
pub use download::Download;
use login::Login;
use search::{Next, Search};
use watch::WatchChannels;

/// Settings of a [`Client`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientOptions {
    /// Time for one call, with all its attempts; a year at most. 5 s by default.
    pub timeout: Duration,
    /// Whether key-value writes use a session, which the first one opens. Yes by default.
    pub sessions: bool,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self { timeout: Duration::from_secs(5), sessions: true }
    }
}

impl ClientOptions {
    /// Sets the time for one call.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Writes without a session. This saves a program that writes once an entry in the log; a write whose connection
    /// breaks is `Unknown` at once.
    #[must_use]
    pub fn without_session(mut self) -> Self {
        self.sessions = false;
        self
    }
}

/// A client of the built-in key-value store and of any state machine. Cheap to clone; clones share connections.
///
/// It connects at the first call, finds the leader and follows it. Requests that certainly had no effect are sent
/// again, to another node or after a pause, until the time for the call has passed. Key-value writes use a session,
/// which the first one opens: they are sent again also when their outcome is not known, and applied once. If it is
/// still not known at the end, the answer is [`ClientError::Unknown`]. Concurrent calls share one stream, so many tasks
/// with clones of one client are faster than many clients. The stream is on plain frames where they pass, else a gRPC call
/// ([`grpc_only`](Client::grpc_only)).
///
/// ```no_run
/// # async fn doc() -> Result<(), d_engine_net::ClientError> {
/// use d_engine_net::{Client, Put, Watch};
///
/// let client = Client::new(["10.0.0.1:9081", "10.0.0.2:9081", "10.0.0.3:9081"])?;
/// let mut changes = client.watch(Watch::prefix("service/")).await?;
/// let lease = client.lease_grant(std::time::Duration::from_secs(10)).await?;
/// client.put_with(Put::new("service/a", "10.0.0.7:80").lease(lease.id)).await?;
/// println!("{:?}", changes.next().await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    shared: Arc<ClientInner>,
    key_value: KeyValue,
    /// Adds the client's session to its writes.
    sessions: Option<Arc<SessionCalls>>,
}

struct ClientInner {
    options: ClientOptions,
    login: Login,
    endpoints: Vec<Connection>,
    /// Index of the endpoint to try when the preferred one fails.
    next: AtomicUsize,
    /// The node that answered last, where calls begin.
    preferred: RwLock<Connection>,
    /// Nodes that are no endpoints, by address: leaders that other nodes named, and nodes that the caller named.
    others: Mutex<HashMap<String, Connection>>,
    watch_channels: WatchChannels,
}

impl Client {
    /// A client that begins with `endpoints` (`host:port` or `http://host:port`), and learns the leader's address from
    /// them.
    ///
    /// # Errors
    /// `endpoints` is empty, or one is no address.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self> {
        Self::with_options(endpoints, ClientOptions::default())
    }

    /// [`Client::new`] with settings.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn with_options(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: ClientOptions,
    ) -> Result<Self> {
        Self::secured(endpoints, options, Security::Plain)
    }

    /// [`Client::with_options`] with TLS, to every node. Addresses may begin with `https://`.
    ///
    /// ```no_run
    /// # fn doc() -> Result<(), d_engine_net::ClientError> {
    /// use d_engine_net::{Client, ClientOptions, ClientTls};
    ///
    /// let tls = ClientTls::new("nodes-ca.pem").certificate("client.pem", "client.key");
    /// let client = Client::with_tls(["https://node1:9081"], ClientOptions::default(), tls)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::new`], or the files cannot be used.
    pub fn with_tls(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: ClientOptions,
        tls: ClientTls,
    ) -> Result<Self> {
        let security = Security::of_client(tls).map_err(|error| ClientError::malformed(error.to_string()))?;
        Self::secured(endpoints, options, security)
    }

    /// [`Client::with_options`] for the calls of one node to others.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn between_nodes(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: ClientOptions,
        tls: &NodeTls,
    ) -> Result<Self> {
        Self::secured(endpoints, options, Security::Node(tls.clone()))
    }

    fn secured(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        mut options: ClientOptions,
        security: Security,
    ) -> Result<Self> {
        // A longer time would exceed the range of a deadline.
        options.timeout = options.timeout.min(TIMEOUT_MAX);
        let mut addresses = Vec::new();
        for address in endpoints {
            let address = address.into();
            endpoint(&address).map_err(ClientError::malformed)?;
            if matches!(security, Security::Plain) && address.starts_with(HTTPS) {
                return Err(ClientError::malformed(format!(
                    "{address} asks for TLS, which needs the authority of the nodes' certificates: give its file \
                     (--tls-ca, or Client::with_tls)"
                )));
            }
            addresses.push(address);
        }
        if addresses.is_empty() {
            return Err(ClientError::malformed("no endpoint is given; name at least one node as host:port"));
        }
        Ok(Self::assemble(&addresses, options, Login::new(security)))
    }

    /// A client with the same endpoints and settings, whose calls are those of the token's user. It has connections and a session
    /// of its own, and sends the token to each node that it talks to. Without access control in the cluster the token has no
    /// effect.
    ///
    /// ```no_run
    /// # async fn doc() -> Result<(), Box<dyn std::error::Error>> {
    /// use d_engine_net::{AccessToken, Client};
    ///
    /// let token = AccessToken::parse(&std::fs::read_to_string("app.token")?)?;
    /// let client = Client::new(["10.0.0.1:9081", "10.0.0.2:9081"])?.with_token(token);
    /// client.put("app/colour", "blue").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_token(&self, token: AccessToken) -> Self {
        self.with_credentials(Credentials::Token(token))
    }

    /// The same client for a node without TLS that asks other members of its cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn of_node(&self) -> Self {
        self.with_credentials(Credentials::Node)
    }

    /// A client with the same endpoints, settings and token that speaks nothing but gRPC; it shares neither connections nor
    /// session with this one.
    ///
    /// Other clients try plain frames first, which cost less, and fall back to gRPC. Behind a proxy that speaks only gRPC, this
    /// spares each connection the failed attempt.
    #[must_use]
    pub fn grpc_only(&self) -> Self {
        self.with_login(Login { is_grpc_only: true, ..self.shared.login.clone() })
    }

    fn with_credentials(&self, credentials: Credentials) -> Self {
        self.with_login(self.shared.login.with(credentials))
    }

    fn with_login(&self, login: Login) -> Self {
        let addresses: Vec<_> = self.shared.endpoints.iter().map(|endpoint| endpoint.address().to_owned()).collect();
        Self::assemble(&addresses, self.shared.options.clone(), login)
    }

    /// `addresses` are valid, and at least one.
    fn assemble(addresses: &[String], options: ClientOptions, login: Login) -> Self {
        let connections: Vec<_> = addresses.iter().map(|address| Connection::with(address, login.clone())).collect();
        let first = connections[0].clone();
        let addresses = connections.iter().map(|connection| connection.address().to_owned());
        let watch_channels = WatchChannels::new(addresses, login.clone());
        let shared = ClientInner {
            options,
            login,
            endpoints: connections,
            next: AtomicUsize::new(1),
            preferred: RwLock::new(first),
            others: Mutex::default(),
            watch_channels,
        };
        let shared = Arc::new(shared);
        let sessions = shared.options.sessions.then(|| Arc::new(SessionCalls::new(shared.clone(), true)));
        let calls: Arc<dyn KvCalls> = match &sessions {
            Some(sessions) => sessions.clone(),
            None => shared.clone(),
        };
        Self { shared, key_value: KeyValue::new(calls), sessions }
    }

    /// Closes the session of this client and its clones, if one is open; the next write opens another. The session of a
    /// client that is dropped stays open until it is evicted.
    pub async fn close_session(&self) -> Result<()> {
        match &self.sessions {
            Some(sessions) => sessions.close().await,
            None => Ok(()),
        }
    }

    /// Proposes a command to any state machine.
    pub async fn propose(&self, command: Bytes) -> Result<Reply> {
        self.shared.propose(command, false, Instant::now() + self.shared.options.timeout).await
    }

    /// Sends a query to any state machine.
    pub async fn read(&self, query: Bytes, mode: ReadMode) -> Result<Reply> {
        self.shared.read(query, mode).await
    }

    /// The status of the first node that answers.
    pub async fn status(&self) -> Result<NodeStatus> {
        self.shared.call(|connection, deadline, _| async move { connection.status(half_way_to(deadline)).await }).await
    }

    /// The status of the leader, once a quorum has confirmed that it leads. Its members include every change that was
    /// answered before the call.
    pub async fn confirmed_status(&self) -> Result<NodeStatus> {
        let ask = |connection: Connection, deadline, _| async move {
            connection.confirmed_status(half_way_to(deadline)).await
        };
        self.shared.call(ask).await
    }

    /// The status of the node at `endpoint`.
    pub async fn status_of(&self, endpoint: &str) -> Result<NodeStatus> {
        let connection = self.shared.connection(endpoint);
        let deadline = Instant::now() + self.shared.options.timeout;
        retry_once(|| connection.status(deadline)).await
    }

    /// Everything that the node at `endpoint` says about itself, with its last events.
    pub async fn report_of(&self, endpoint: &str) -> Result<NodeReport> {
        let connection = self.shared.connection(endpoint);
        let deadline = Instant::now() + self.shared.options.timeout;
        retry_once(|| connection.report(deadline)).await
    }

    /// Looks at the whole cluster again and again, beginning with this client's endpoints.
    ///
    /// ```no_run
    /// # async fn doc() -> Result<(), d_engine_net::ClientError> {
    /// let client = d_engine_net::Client::new(["10.0.0.1:9081"])?;
    /// let view = client.observe().look(std::time::Duration::from_secs(2)).await;
    /// println!("{} more nodes may fail", view.may_fail().unwrap_or(0));
    /// # Ok(())
    /// # }
    /// ```
    pub fn observe(&self) -> ClusterObserver {
        let client = self.clone();
        let endpoints: Vec<_> = self.shared.endpoints.iter().map(|endpoint| endpoint.address().to_owned()).collect();
        ClusterObserver::new(endpoints, move |_, address| {
            let client = client.clone();
            Box::pin(async move {
                client.report_of(&address).await.map_err(|error| match error {
                    // That a question had no effect goes without saying.
                    ClientError::Unavailable { why } => why,
                    other => other.to_string(),
                })
            })
        })
    }

    /// When the certificate of the node at `endpoint` expires, in seconds since 1970; `None` without TLS.
    pub async fn certificate_expires_at(&self, endpoint: &str) -> Result<Option<u64>> {
        let connection = self.shared.connection(endpoint);
        let deadline = Instant::now() + self.shared.options.timeout;
        retry_once(|| connection.certificate_expires_at(deadline)).await
    }

    /// What the node at `endpoint` finds out about its machine, and how it reaches the other members. With access control, only an
    /// admin may ask. With `only_clocks`, the answer has nothing but the times, and comes at once.
    ///
    /// # Errors
    /// `Rejected` with [`Unsupported`](crate::Reason::Unsupported) if the node runs a version that does not know this.
    pub async fn inspect(&self, endpoint: &str, only_clocks: bool) -> Result<Inspection> {
        let connection = self.shared.connection(endpoint);
        let deadline = Instant::now() + self.shared.options.timeout;
        retry_once(|| connection.inspect(only_clocks, deadline)).await
    }

    /// The digest of the state that the node at `endpoint` has applied.
    pub async fn digest_of(&self, endpoint: &str) -> Result<Digest> {
        let connection = self.shared.connection(endpoint);
        let deadline = Instant::now() + self.shared.options.timeout;
        let reply = retry_once(|| connection.read(KvQuery::Digest.encode(), ReadMode::Local, deadline)).await?;
        Digest::from_answer(answer_of(reply)?)
    }

    /// Changes the membership or transfers leadership. For a snapshot of one node see
    /// [`make_snapshot_of`](Client::make_snapshot_of).
    pub async fn operate(&self, operation: Operation) -> Result<Operated> {
        self.shared
            .call(|connection, deadline, may_forward| {
                let operation = operation.clone();
                async move { connection.operate(operation, !may_forward, deadline).await }
            })
            .await
    }

    /// Makes a snapshot of the state of the node at `endpoint`, and answers when it is durable.
    pub async fn make_snapshot_of(&self, endpoint: &str) -> Result<Operated> {
        let deadline = Instant::now() + self.shared.options.timeout;
        let connection = self.shared.connection(endpoint);
        retry_once(|| connection.operate(Operation::MakeSnapshot, true, deadline)).await
    }

    /// Fetches a snapshot of a node's state from the first endpoint that makes one, in their order. Without `local` it
    /// includes every write that was answered before the call. With `local` it is the state that the node has applied,
    /// which needs no quorum.
    ///
    /// # Errors
    /// `Unavailable` with the cause at the last endpoint.
    pub async fn download_snapshot(&self, local: bool) -> Result<Download> {
        let mut last = ClientError::unavailable("there is no endpoint");
        for endpoint in &self.shared.endpoints {
            match Download::open_as(&self.shared.login, endpoint.address(), local).await {
                Ok(download) => return Ok(download),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

/// A client has every call of the key-value store.
impl Deref for Client {
    type Target = KeyValue;

    fn deref(&self) -> &KeyValue {
        &self.key_value
    }
}

impl ClientInner {
    /// Nodes do not forward the command at first: they name the leader, to which it is then sent directly.
    fn propose(&self, command: Bytes, key_value: bool, deadline: Instant) -> impl Future<Output = Result<Reply>> {
        self.call_until(deadline, move |connection, deadline, may_forward| {
            let propose = v1::Propose { command: command.clone(), forwarded: !may_forward, key_value };
            connection.call_for_reply(Op::Propose(propose), deadline)
        })
    }

    fn read(&self, query: Bytes, mode: ReadMode) -> impl Future<Output = Result<Reply>> {
        self.call_until(Instant::now() + self.options.timeout, move |connection, deadline, may_forward| {
            // Only the leader has a lease; another node would have to send it a message.
            let at_leader = mode == ReadMode::Lease && !may_forward;
            let read = v1::Read { query: query.clone(), mode: mode_to_wire(mode), at_leader };
            connection.call_for_reply(Op::Read(read), half_way_to(deadline))
        })
    }

    /// [`call_until`](ClientInner::call_until) with the time for one call, for attempts that keep their connection.
    async fn call<T, F>(&self, attempt: impl Fn(Connection, Instant, bool) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let deadline = Instant::now() + self.options.timeout;
        self.call_until(deadline, |connection, deadline, may_forward| {
            attempt(connection.clone(), deadline, may_forward)
        })
        .await
    }

    /// Calls until there is an answer, an error that another attempt would not change, or no time left.
    ///
    /// `attempt` gets a connection, its deadline, and whether the node may forward the request.
    async fn call_until<T, F>(&self, deadline: Instant, attempt: impl Fn(&Connection, Instant, bool) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let connection = read_lock(&self.preferred).clone();
        let search = match attempt(&connection, deadline, false).await {
            Ok(answer) => return Ok(answer),
            // Boxed, or the future of every call would carry the room for it.
            Err(error) => Box::pin(self.search(connection, error, deadline, attempt)),
        };
        search.await
    }

    /// Goes on after the first attempt, on `connection`, has failed with `error`.
    async fn search<T, F>(
        &self,
        mut connection: Connection,
        mut error: ClientError,
        deadline: Instant,
        attempt: impl Fn(&Connection, Instant, bool) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut search = Search::default();
        while !matches!(error, ClientError::Rejected { .. }) {
            let step = search.next_step(&error, self.endpoints.len());
            connection = match step.next {
                Next::Same => connection,
                Next::Rotate => self.rotate(&connection),
                Next::Leader(address) => self.connection(&address),
            };
            if matches!(error, ClientError::Unknown) || Instant::now() + step.pause >= deadline {
                break;
            }
            if !step.pause.is_zero() {
                sleep(step.pause).await;
            }
            error = match attempt(&connection, deadline, search.may_forward).await {
                Ok(answer) => {
                    self.prefer(&connection);
                    return Ok(answer);
                }
                Err(error) => error,
            };
        }
        Err(error)
    }

    fn prefer(&self, connection: &Connection) {
        if !read_lock(&self.preferred).is(connection) {
            *self.preferred.write().unwrap_or_else(PoisonError::into_inner) = connection.clone();
        }
    }

    /// The next endpoint. It also becomes the preferred one if `failed` was.
    fn rotate(&self, failed: &Connection) -> Connection {
        let endpoints = &self.endpoints;
        let mut next = &endpoints[self.next.fetch_add(1, Ordering::Relaxed) % endpoints.len()];
        if next.is(failed) {
            next = &endpoints[self.next.fetch_add(1, Ordering::Relaxed) % endpoints.len()];
        }
        if read_lock(&self.preferred).is(failed) {
            self.prefer(next);
        }
        next.clone()
    }

    fn connection(&self, address: &str) -> Connection {
        let address = host_and_port(address);
        if let Some(endpoint) = self.endpoints.iter().find(|endpoint| endpoint.address() == address) {
            return endpoint.clone();
        }
        let mut others = lock(&self.others);
        if others.len() >= OTHERS_MAX && !others.contains_key(address) {
            others.clear();
        }
        others.entry(address.to_owned()).or_insert_with(|| Connection::with(address, self.login.clone())).clone()
    }
}

#[async_trait]
impl KvCalls for ClientInner {
    async fn propose(&self, request: KvRequest, deadline: Instant) -> Result<(LogId, KvOutcome)> {
        let reply = ClientInner::propose(self, request.encode(), true, deadline);
        drop(request);
        outcome_of(reply.await?)
    }

    async fn ask(&self, query: KvQuery, mode: ReadMode) -> Result<(LogId, KvAnswer)> {
        answer_of(self.read(query.encode(), mode).await?)
    }

    async fn watch(&self, watch: KvWatch) -> Result<WatchStream> {
        self.watch_channels.watch(watch, Instant::now() + self.options.timeout).await
    }

    fn timeout(&self) -> Duration {
        self.options.timeout
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.shared.endpoints).finish_non_exhaustive()
    }
}

/// Longest time for one call.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Connections to nodes that are no endpoints, at most.
const OTHERS_MAX: usize = 64;

/// Repeats a call once if the node was unavailable: the first attempt may only have found that the node restarted.
async fn retry_once<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    match attempt().await {
        Err(ClientError::Unavailable { .. }) => attempt().await,
        answer => answer,
    }
}

/// The error of a gRPC call to the node at `address`; `call` describes what it does.
fn call_error(call: &str, address: &str, status: &Status) -> ClientError {
    match status_to_error(status) {
        Some(error) => error,
        None if status.code() == Code::Unimplemented => {
            ClientError::unavailable(format!("{call} {address}: the node runs an older version, which cannot do this"))
        }
        None => ClientError::unavailable(format!("{call} {address}: {}", stream_end(status))),
    }
}

/// Locks for reading, also after a panic under the lock: its value is replaced as a whole.
fn read_lock<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}
