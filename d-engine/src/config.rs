//! Node configuration: keys, defaults and validation.
//!
//! Build a [`NodeConfig`] in code, or use [`load`](NodeConfig::load) to read one from a file, environment variables and flags.
//!
//! ```
//! let config = d_engine::NodeConfig::from_toml("node.toml", "[node]\nid = 1\ndata_dir = './n1'\n[raft]\nlease_reads = true")?;
//! assert!(config.raft.lease_reads);
//! # Ok::<(), d_engine::ConfigErrors>(())
//! ```

mod check;
mod compression;
mod credentials;
mod engine;
mod etcd;
mod implausible;
mod key;
mod keys;
#[cfg(feature = "server")]
mod listeners;
mod load;
mod memory;
mod options;
mod problem;
mod sections;
mod seeds;
mod shared;
mod snapshot_entries;
mod template;
mod tls;
mod value;

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use d_engine_api::ServerLimits;
#[cfg(feature = "server")]
use d_engine_net::network::Network;
use d_engine_raft::NodeId;
use d_engine_types::command::MAX_KEY_LEN;

pub(crate) use check::{has_invalid_ip, has_placeholder};
pub use compression::Compression;
pub use engine::Engine;
pub use key::{Key, key, keys, section_about};
pub use keys::{
    BackupSection, ClusterSection, EtcdSection, HttpSection, LimitsSection, NodeSection, RaftSection, RepairSection,
    SnapshotSection, StorageSection, TlsSection,
};
pub use load::{Explained, Origin, SECRET_FILE_VARIABLE, SECRET_VARIABLE};
pub use options::StorageOptions;
pub use problem::{ConfigErrors, ConfigProblem, Place};
pub(crate) use seeds::IdOrigin;
pub use tls::TlsMode;

/// The configuration of one node. Each field corresponds to a section of the configuration file.
///
/// Build it in code with [`NodeConfig::new`] and the setters, or read it from a file, environment variables and flags with
/// [`NodeConfig::load`].
///
/// ```
/// let config = d_engine::NodeConfig::for_dir("./data")
///     .listen("10.0.0.1:9081")
///     .seeds(["10.0.0.1:9081", "10.0.0.2:9081", "10.0.0.3:9081"])
///     .secret_file("cluster.secret");
/// config.check()?;
/// # Ok::<(), d_engine::ConfigErrors>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The node's ID, data directory and addresses.
    pub node: NodeSection,
    /// The cluster to bootstrap or join.
    pub cluster: ClusterSection,
    /// Raft timing and flow control.
    pub raft: RaftSection,
    /// Limits on requests and connections.
    pub limits: LimitsSection,
    /// Storage for the log and the data.
    pub storage: StorageSection,
    /// Snapshots, which allow the log to be purged and lagging replicas to catch up.
    pub snapshot: SnapshotSection,
    /// Consistency checks, scrubbing and automatic repair.
    pub repair: RepairSection,
    /// Continuous backup, which the d-engine-backup crate runs.
    pub backup: BackupSection,
    /// TLS for peer and client connections.
    pub tls: TlsSection,
    /// HTTP endpoints for probes, metrics scrapers and browsers.
    pub http: HttpSection,
    /// The etcd v3 API.
    pub etcd: EtcdSection,
    #[serde(skip)]
    pub(crate) unlisted: Unlisted,
}

/// The part of a configuration that has no keys. It is neither serialised nor compared.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unlisted {
    pub(crate) id_origin: IdOrigin,
    /// A file, variable or flag has set `snapshot.entries`, possibly to its default.
    pub(crate) sets_snapshot_entries: bool,
    /// The same for `snapshot.max_entries_behind`.
    pub(crate) sets_max_entries_behind: bool,
    pub(crate) authorizer: Option<d_engine_api::admission::Authorizer>,
    #[cfg(feature = "server")]
    pub(crate) network: Option<Network>,
    /// The secret itself, which no key may hold, because keys are printed and serialised.
    #[cfg(feature = "server")]
    pub(crate) secret: Option<d_engine_net::ClusterSecret>,
    /// The certificates and keys that the `tls` section names in place of files.
    #[cfg(feature = "server")]
    pub(crate) tls_bytes: d_engine_net::TlsBytes,
}

impl Unlisted {
    /// Whether a path in the configuration is only the name of bytes in memory.
    pub(crate) fn replaces_file(&self, _path: &std::path::Path) -> bool {
        #[cfg(feature = "server")]
        return self.tls_bytes.contains(_path);
        #[cfg(not(feature = "server"))]
        false
    }
}

impl PartialEq for Unlisted {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unlisted {}

/// Constructors and setters.
impl NodeConfig {
    /// Returns the default configuration for node `id`, with its data in `data_dir` and no network.
    pub fn new(id: NodeId, data_dir: impl Into<PathBuf>) -> Self {
        Self::default().id(id).data_dir(data_dir)
    }

    /// Returns the configuration of an embedded single-node cluster: node 1, with its data in `data_dir` and no network.
    ///
    /// With [`seeds`](NodeConfig::seeds), the node chooses its ID instead.
    pub fn for_dir(data_dir: impl Into<PathBuf>) -> Self {
        Self::default().data_dir(data_dir)
    }

    /// Sets `node.id`.
    #[must_use]
    pub fn id(mut self, id: NodeId) -> Self {
        (self.node.id, self.unlisted.id_origin) = (id, IdOrigin::Set);
        self
    }

    /// Sets `node.data_dir`.
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.node.data_dir = dir.into();
        self
    }

    /// Sets `node.listen`.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.node.listen = Some(address.into());
        self
    }

    /// Sets `node.advertise`.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.node.advertise = Some(address.into());
        self
    }

    /// Sets `cluster.seeds`, the addresses of the initial members, as `host:port` or `id=host:port`.
    ///
    /// Every node can have the same list, including nodes that join later. Unless an ID was set, `node.id` becomes 0, and the node
    /// chooses its [ID](crate::Node::id) when it starts.
    #[must_use]
    pub fn seeds(mut self, seeds: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.cluster.seeds = seeds.into_iter().map(Into::into).collect();
        self.clear_implicit_id();
        self
    }

    /// Sets `cluster.peers`, the initial members of the cluster, including this node.
    #[must_use]
    pub fn peers<A: Into<String>>(mut self, peers: impl IntoIterator<Item = (NodeId, A)>) -> Self {
        self.cluster.peers = peers.into_iter().map(|(node, address)| (node, address.into())).collect();
        self
    }

    /// Sets `cluster.join`, the address of any node in the existing cluster that this node should join.
    #[must_use]
    pub fn join(mut self, address: impl Into<String>) -> Self {
        self.cluster.join = Some(address.into());
        self
    }

    /// Sets `cluster.new`, so that an empty node founds its cluster at once. Intended for tests, and for the one start on which a
    /// program knows that it is creating the cluster.
    #[must_use]
    pub fn new_cluster(mut self) -> Self {
        self.cluster.new = true;
        self
    }

    /// Like [`NodeBuilder::network`](crate::NodeBuilder::network), for functions that take only a configuration, such as
    /// [`open_repaired`](crate::recovery::open_repaired). The network is not serialised.
    #[cfg(feature = "server")]
    #[must_use]
    pub fn network(mut self, network: &Network) -> Self {
        self.unlisted.network = Some(network.clone());
        self
    }

    /// How the storage can forget a voter's promises, unless it cannot, or the configuration accepts that.
    pub(crate) fn voting_risk(&self, is_volatile: bool, survives_power_loss: bool) -> Option<&'static str> {
        match () {
            () if self.cluster.allow_unsafe_voters => None,
            () if is_volatile => Some("loses all data when the process exits"),
            () if !survives_power_loss => Some("can lose data in a power failure"),
            () => None,
        }
    }

    /// Sets `cluster.allow_unsafe_voters`.
    #[must_use]
    pub fn allow_unsafe_voters(mut self, allow: bool) -> Self {
        self.cluster.allow_unsafe_voters = allow;
        self
    }

    /// Sets the minimum and maximum election timeout, in milliseconds.
    #[must_use]
    pub fn election_timeout_ms(mut self, min: u64, max: u64) -> Self {
        self.raft.election_timeout_min_ms = min;
        self.raft.election_timeout_max_ms = max;
        self
    }

    /// Sets `raft.heartbeat_interval_ms`.
    #[must_use]
    pub fn heartbeat_interval_ms(mut self, interval: u64) -> Self {
        self.raft.heartbeat_interval_ms = interval;
        self
    }

    /// Sets `raft.lease_reads`.
    #[must_use]
    pub fn lease_reads(mut self, offer: bool) -> Self {
        self.raft.lease_reads = offer;
        self
    }

    /// Sets `raft.leader_priority`. A leader hands over to a healthy voter with a higher priority; the default is 100.
    #[must_use]
    pub fn leader_priority(mut self, priority: u8) -> Self {
        self.raft.leader_priority = priority;
        self
    }

    /// Sets `tls.secret_file`, which secures the node with the secret that its cluster shares.
    ///
    /// The node then uses TLS, and serves only nodes and clients that have the secret or a certificate from it. The file contains 64
    /// random hexadecimal digits, as `d-engine certs secret FILE` or `openssl rand -hex 32` writes them.
    #[must_use]
    pub fn secret_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls.secret_file = Some(path.into());
        self
    }

    /// Like [`secret_file`](Self::secret_file), with the text that the file would contain. `tls.secret_file` takes precedence.
    ///
    /// The text is not serialised with the configuration.
    #[cfg(feature = "server")]
    #[must_use]
    pub fn secret(mut self, text: impl Into<String>) -> Self {
        self.unlisted.secret = Some(d_engine_net::ClusterSecret::text(text));
        // A serialised copy then fails its check, instead of starting a node without TLS.
        self.tls.mode.get_or_insert(TlsMode::Required);
        self
    }

    /// Sets `node.insecure`, which declares the network trusted.
    ///
    /// Other machines may then use the node's ports without TLS or a credential, so anyone who can reach them can read and modify all
    /// data.
    #[must_use]
    pub fn insecure(mut self) -> Self {
        self.node.insecure = true;
        self
    }

    /// Sets `tls.cert`, `tls.key` and `tls.ca`: the node's certificate, its private key, and the CA that signs node certificates.
    ///
    /// The node then refuses plaintext connections, unless `tls.mode` allows them.
    #[must_use]
    pub fn tls(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>, ca: impl Into<PathBuf>) -> Self {
        (self.tls.cert, self.tls.key, self.tls.ca) = (Some(cert.into()), Some(key.into()), Some(ca.into()));
        self
    }

    /// Sets `tls.client_ca`, which requires clients to present a certificate signed by a CA in this file.
    #[must_use]
    pub fn tls_client_ca(mut self, ca: impl Into<PathBuf>) -> Self {
        self.tls.client_ca = Some(ca.into());
        self
    }

    /// Like [`tls`](Self::tls), with the contents of the files, in PEM or DER format. To renew them, restart the node.
    ///
    /// The contents are neither serialised nor shown by `Debug`. The keys hold placeholders such as `<key bytes>`, so a serialised copy
    /// of the configuration does not start.
    #[cfg(feature = "server")]
    #[must_use]
    pub fn tls_bytes(mut self, cert: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>, ca: impl Into<Vec<u8>>) -> Self {
        self.tls.cert = Some(self.unlisted.tls_bytes.insert("cert", cert));
        self.tls.key = Some(self.unlisted.tls_bytes.insert("key", key));
        self.tls.ca = Some(self.unlisted.tls_bytes.insert("ca", ca));
        self
    }

    /// Like [`tls_client_ca`](Self::tls_client_ca), with the content of the file.
    #[cfg(feature = "server")]
    #[must_use]
    pub fn tls_client_ca_bytes(mut self, ca: impl Into<Vec<u8>>) -> Self {
        self.tls.client_ca = Some(self.unlisted.tls_bytes.insert("client_ca", ca));
        self
    }

    /// Sets `tls.mode`.
    #[must_use]
    pub fn tls_mode(mut self, mode: TlsMode) -> Self {
        self.tls.mode = Some(mode);
        self
    }

    /// Sets `storage.engine` for a new data directory. A node detects the engine of an existing directory.
    #[must_use]
    pub fn engine(mut self, engine: Engine) -> Self {
        self.storage.engine = Some(engine);
        self
    }

    /// Sets `storage.options.NAME`, one of the backend's [own options](crate::Backend::OPTIONS).
    #[must_use]
    pub fn backend_option(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.storage.options.set(name, value);
        self
    }

    /// Sets `http.listen`, a second port that serves HTTP/1.1 without TLS or tokens, for probes and metrics scrapers.
    #[must_use]
    pub fn http_listen(mut self, address: impl Into<String>) -> Self {
        self.http.listen = Some(address.into());
        self
    }

    /// Sets `repair.automatic`.
    #[must_use]
    pub fn automatic_repair(mut self, is_on: bool) -> Self {
        self.repair.automatic = is_on;
        self
    }

    /// Sets `limits.request_timeout_ms`.
    #[must_use]
    pub fn request_timeout_ms(mut self, timeout: u64) -> Self {
        self.limits.request_timeout_ms = timeout;
        self
    }
}

/// Derived values.
impl NodeConfig {
    /// Returns the timeout that applies to every request, `limits.request_timeout_ms`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.limits.request_timeout_ms)
    }

    /// Whether the application supplies the connections.
    pub(crate) fn has_network(&self) -> bool {
        #[cfg(feature = "server")]
        return self.unlisted.network.is_some();
        #[cfg(not(feature = "server"))]
        false
    }

    /// Whether other processes can connect to the node.
    pub(crate) fn is_networked(&self) -> bool {
        self.node.listen.is_some() || self.has_network()
    }

    /// Whether the node has a fixed address at which it tells other machines to reach it.
    pub(crate) fn is_for_other_machines(&self) -> bool {
        let address = self.advertised();
        let Some((host, port)) = address.rsplit_once(':').filter(|_| self.is_networked()) else { return false };
        let is_loopback = address.parse::<std::net::SocketAddr>().is_ok_and(|it| it.ip().to_canonical().is_loopback());
        port != "0" && !is_loopback && !host.eq_ignore_ascii_case("localhost")
    }

    /// Returns `cluster.id` as a number. In a running node, that key also holds the ID from `node.identity_file`.
    pub(crate) fn cluster_id(&self) -> Option<u128> {
        parse_cluster_id(self.cluster.id.as_deref()?)
    }

    /// How long a node may go without progress before it counts as stalled: two of the slowest fsyncs that the timeouts tolerate.
    pub(crate) fn stall_limit(&self) -> Duration {
        Duration::from_millis(self.raft.election_timeout_max_ms.max(1_000)).saturating_mul(4)
    }

    /// Returns the address advertised to peers and clients: `node.advertise`, or else `node.listen`. Empty if neither is set.
    pub fn advertised(&self) -> String {
        self.node.advertise.clone().or_else(|| self.node.listen.clone()).unwrap_or_default()
    }

    /// The largest command that a caller may propose.
    pub(crate) fn max_command_bytes(&self) -> usize {
        self.limits.max_command_bytes.unwrap_or_else(|| self.default_command_bytes())
    }

    /// The largest command that this node appends. A lower limit for callers must not block the state machine's own commands.
    fn max_appended_bytes(&self) -> usize {
        self.max_command_bytes().max(self.default_command_bytes())
    }

    /// The size of a compare-and-swap with two of the largest values.
    fn default_command_bytes(&self) -> usize {
        const FRAME: usize = 64;
        self.limits.max_value_bytes.saturating_mul(2).saturating_add(MAX_KEY_LEN + FRAME)
    }

    /// What the server lets clients take.
    pub(crate) fn server_limits(&self) -> ServerLimits {
        let limits = &self.limits;
        let mut server = ServerLimits::default();
        server.connections = limits.max_connections;
        server.connections_per_address = limits.max_connections_per_address;
        server.streams_per_connection = limits.max_streams_per_connection;
        server.watches = limits.max_watches;
        server.header_bytes = limits.max_header_bytes;
        server.request_bytes = limits.max_request_bytes;
        server.partial_bytes = limits.max_partial_bytes;
        server.unread_bytes = limits.max_unread_bytes;
        server.receive_timeout = Duration::from_millis(limits.receive_timeout_ms);
        server.requests_per_s = limits.max_requests_per_s;
        server
    }

    /// What consensus needs to know.
    pub(crate) fn raft_config(&self) -> d_engine_raft::Config {
        let raft = &self.raft;
        let mut config = d_engine_raft::Config::new(self.presumed_id(), self.advertised());
        config.founders.clone_from(&self.cluster.peers);
        // A node with seeds founds a cluster only if its start has made them the initial members.
        config.join = self.cluster.join.is_some() || self.has_seeds() && self.cluster.peers.is_empty();
        config.election_timeout_min = Duration::from_millis(raft.election_timeout_min_ms);
        config.election_timeout_max = Duration::from_millis(raft.election_timeout_max_ms);
        config.heartbeat_interval = Duration::from_millis(raft.heartbeat_interval_ms);
        config.clock_drift_ppm = raft.clock_drift_ppm;
        config.lease = raft.lease_reads;
        config.max_inflight_messages = raft.max_inflight_messages;
        config.max_inflight_bytes = raft.max_inflight_bytes;
        config.max_message_bytes = raft.max_message_bytes;
        // Each read becomes one frame, which needs contiguous memory. A small node has a small window, and may have no such block free.
        config.cold_read_bytes = config.cold_read_bytes.min(raft.max_inflight_bytes / 4);
        config.max_unapplied_bytes = raft.max_unapplied_bytes;
        config.max_command_bytes = self.max_appended_bytes();
        config.max_pending_reads = self.limits.max_inflight_proposals;
        config.tail_bytes = self.storage.tail_bytes;
        config.max_entries_behind_snapshot = self.snapshot.max_entries_behind;
        config
    }
}

/// Parses 32 hexadecimal digits. Zero means no cluster, and is not an ID.
pub(crate) fn parse_cluster_id(text: &str) -> Option<u128> {
    let digits = Some(text.trim()).filter(|it| it.len() == 32 && it.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
    u128::from_str_radix(digits, 16).ok().filter(|id| *id != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_survives_toml() {
        let config = NodeConfig::new(2, "x").listen("127.0.0.1:1").peers([(2, "127.0.0.1:1"), (3, "b:2")]);
        let text = toml::to_string(&config).unwrap();
        assert_eq!(toml::from_str::<NodeConfig>(&text).unwrap(), config);
    }
}
