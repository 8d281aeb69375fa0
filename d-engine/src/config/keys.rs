//! Every key of the configuration: its name, type, default, unit, bounds and meaning.
//!
//! This table is the single source for the sections' Rust structs, the settings that files, variables and flags accept,
//! `d-engine config`, the commented file of `d-engine config init`, the help of `d-engine serve`, and
//! docs/configuration.md, which `cargo xtask book --update` writes.
//!
//! To add a key, add its row. The first line of its comment is the summary shown in lists; the text after an empty line is shown on
//! request. A number gets its unit from `MS`, `SECONDS`, `BYTES`…, and its bounds from `from` and `to`. Constraints between two keys are
//! checked in `check.rs`, and `with` names the other key.

use std::path::PathBuf;

use d_engine_api::{COMMAND_LEN_MAX, ServerLimits};
use d_engine_raft::NodeId;
use serde::{Deserialize, Serialize};

use super::key::{BYTES, BYTES_PER_S, Key, MS, PLAIN, PPM, SECONDS};
use super::sections::sections;
use super::value::SettingValue;
use super::{Compression, Engine, StorageOptions, TlsMode};

/// The default of `raft.clock_drift_ppm`.
const CLOCK_DRIFT_PPM: u32 = 100_000;

/// The keys that determine the size of the largest command.
const COMMAND_SIZE: &[&str] = &["limits.max_value_bytes", "limits.max_command_bytes"];

sections! {
    /// The node's ID, data directory and addresses.
    node: NodeSection {
        /// Id of this node, which must be unique within the cluster.
        ///
        /// With `cluster.seeds`, leave it unset: the node then chooses its id. A program that wants id 1 must call `NodeConfig::id`.
        id: NodeId = 1, PLAIN.from(1);
        /// Directory in which the node stores its data.
        ///
        /// If an application supplies its own stores, the node uses this directory only for snapshots and markers.
        /// With in-memory storage, the directory is not used.
        data_dir: PathBuf = PathBuf::from("data");
        /// File outside the data volume in which the node records the ID of its cluster.
        ///
        /// Once the file exists, it has the same effect as `cluster.id`, so a node whose volume is missing never bootstraps a new
        /// cluster. Delete the file after a restore or recovery, and to start over. With in-memory storage, the file is not used.
        identity_file: Option<PathBuf> = None, PLAIN.like("/var/lib/d-engine-identity/cluster").with(&["node.data_dir"]);
        /// Address to listen on, as ip:port.
        ///
        /// If unset, networking is disabled on an embedded node, and `d-engine serve` listens on 127.0.0.1:9081.
        listen: Option<String> = None, PLAIN.like("10.0.0.1:9081");
        /// Address advertised to peers and clients, as host:port.
        ///
        /// Defaults to the listen address. Set it if the node listens on a wildcard address such as 0.0.0.0, or is reached through a host
        /// name or a forwarded port.
        advertise: Option<String> = None, PLAIN.like("node1.example:9081").with(&["node.listen"]);
        /// Declares the network trusted, so that other machines may use the node's ports without TLS or a credential.
        ///
        /// Anyone who can reach such a port can read and modify all data, and can pose as a node.
        insecure: bool = false;
    }

    /// The cluster to bootstrap or join.
    cluster: ClusterSection {
        /// ID of the existing cluster that this node belongs to, as shown by `d-engine status -o json`.
        ///
        /// With this key, the node never bootstraps a cluster, and refuses the data directory and the members of any other cluster.
        /// It takes precedence over `node.identity_file`.
        id: Option<String> = None, PLAIN.like("6f1c2a9e1a2b3c4d5e6f708192a3b4c5");
        /// Addresses of the initial members, through which every node bootstraps, joins or rejoins the cluster.
        ///
        /// Each entry is the advertised address of one node, as host:port or id=host:port. The seeds bootstrap a cluster only if all
        /// of them are running and empty; until then, the list must be the same on every node. Replaces `peers` and `join`.
        seeds: Vec<String> = Vec::new(), PLAIN.like("10.0.0.1:9081,10.0.0.2:9081,10.0.0.3:9081");
        /// Initial members of a new cluster, including this node.
        ///
        /// Each entry has the form id=host:port, and the list must be the same on every node. An empty list bootstraps a single-node
        /// cluster. After bootstrap, the list no longer affects the membership and is used only to locate the other nodes.
        peers: Vec<(NodeId, String)> as "super::value::peer_map" = Vec::new(),
            PLAIN.like("1=10.0.0.1:9081,2=10.0.0.2:9081,3=10.0.0.3:9081").with(&["node.id"]);
        /// Address of any node in an existing cluster to join, as host:port.
        ///
        /// A node with an empty data directory joins that cluster instead of bootstrapping a new one.
        join: Option<String> = None, PLAIN.like("10.0.0.1:9081").with(&["cluster.peers"]);
        /// Join as a learner and stay one, instead of becoming a voter.
        ///
        /// Requires `join` or `seeds`, and an existing cluster. The key has no effect on a node that is already a member.
        learner: bool = false;
        /// Declare that the cluster is new, so that its first start waits neither for calls from an existing one nor for `d-engine init`.
        ///
        /// Use it in tests, or for one start only. If it stays set and the initial members lose their data, they can bootstrap a
        /// second cluster next to the members that joined later.
        new: bool = false;
        /// Allow a node whose storage can lose data in a power failure to vote in a multi-node cluster.
        ///
        /// Such a node can lose its votes and log entries, which can cause the cluster to lose acknowledged writes.
        allow_unsafe_voters: bool = false;
    }

    /// Raft timing and flow control.
    raft: RaftSection {
        /// Minimum election timeout.
        ///
        /// When the leader fails, writes stall for about this long, plus the time for an election. The timeout must be at least 3
        /// heartbeat intervals; 5 to 10 intervals are recommended. The leader sends its timeout to the other nodes, so you can change this
        /// key with a rolling restart.
        election_timeout_min_ms: u64 = 500, MS.with(&["raft.heartbeat_interval_ms"]);
        /// Maximum election timeout.
        ///
        /// Set it to about twice the minimum to make split votes unlikely.
        election_timeout_max_ms: u64 = 1000, MS.with(&["raft.election_timeout_min_ms"]);
        /// Interval between heartbeats from an idle leader.
        ///
        /// The interval should exceed the longest round-trip time between any two nodes.
        heartbeat_interval_ms: u64 = 100, MS.from(1);
        /// Maximum clock drift that leader leases tolerate.
        ///
        /// The default allows for chrony, which can slew a clock by up to 100,000 parts per million.
        clock_drift_ppm: u32 = CLOCK_DRIFT_PPM, PPM.to(400_000);
        /// Serve lease reads while this node is the leader.
        ///
        /// A lease read needs no network round trip, but is correct only if clocks never stop and drift by no more than `clock_drift_ppm`.
        /// If this key is false, lease reads are served as linearizable reads.
        lease_reads: bool = false;
        /// Preference for this node as the leader; a leader hands over to a healthy voter with a higher value.
        ///
        /// Any voter can still win an election. A leader with priority 0 hands over without the usual wait, unless a member needs its snapshot.
        leader_priority: u8 = d_engine_api::NodeReport::DEFAULT_LEADER_PRIORITY, PLAIN.to(255);
        /// Maximum number of messages in flight to one follower.
        max_inflight_messages: usize = 64, PLAIN.from(1);
        /// Maximum total size of the entries in flight to one follower.
        ///
        /// For full throughput, set it to at least the bandwidth multiplied by the round-trip time.
        max_inflight_bytes: usize = 16 << 20, BYTES.from(1);
        /// Maximum total size of the entries in one message.
        ///
        /// Reduce it on slow links, where large messages delay heartbeats.
        max_message_bytes: usize = 1 << 20, BYTES.from(1);
        /// Maximum total size of the entries waiting to be applied; further writes are rejected as busy.
        max_unapplied_bytes: usize = 64 << 20, BYTES.with(COMMAND_SIZE);
    }

    /// Limits on data, requests and connections.
    ///
    /// With less than 8 GiB of memory, the node lowers the limits on buffers and connections that are left at their defaults.
    limits: LimitsSection {
        /// Maximum size of a value.
        max_value_bytes: usize = 1 << 20, BYTES.from(1);
        /// Maximum size of a command, such as a transaction or a command of a custom state machine.
        ///
        /// Defaults to twice `limits.max_value_bytes`, plus 64 KiB. Use the same value on all members.
        max_command_bytes: Option<usize> = None, BYTES.from(64 << 10).to(COMMAND_LEN_MAX as u64).like("8MiB");
        /// Maximum number of comparisons in a transaction, and of operations in each of its branches.
        ///
        /// Use the same value on all members.
        max_txn_ops: usize = 128, PLAIN.from(128).to(16_384);
        /// Quota on the memory that the data occupies; above it, writes that add data are rejected.
        ///
        /// Defaults to 70% of the memory available to the process, after subtracting 32 MiB. The smallest quota of any voter applies to
        /// the cluster. 0 disables this node's quota. The redb, rocksdb and sled backends have no quota.
        max_data_bytes: Option<u64> = None, BYTES.like("2GiB");
        /// Maximum size of the history; above it, the oldest revisions are compacted regardless of their age.
        ///
        /// With a quota, history is also limited to the room that the current keys leave, and to half of the quota. Without a quota, the
        /// default is 8 GiB, and 0 removes the limit. No limit applies to history that has no retention period.
        max_history_bytes: Option<u64> = None, BYTES.like("256MiB");
        /// Maximum number of reads and writes in flight; further requests are rejected as busy.
        ///
        /// A request is in flight from its arrival until its response is sent, including any time spent waiting for a leader.
        max_inflight_proposals: usize = 1 << 16, PLAIN.from(1);
        /// Maximum total size of the commands and queries in flight; further requests are rejected as busy.
        max_inflight_bytes: usize = 256 << 20, BYTES.with(COMMAND_SIZE);
        /// Maximum number of queued messages from peers; further messages are dropped, which Raft tolerates.
        max_waiting_messages: usize = 1 << 14, PLAIN.from(1);
        /// Timeout for each request.
        ///
        /// Allow time for several elections, so that requests survive a leader failure.
        request_timeout_ms: u64 = 5000, MS.from(1);
        /// Time after which the leader abandons an application's command, timer or migration step, which then has no effect.
        app_command_timeout_ms: u64 = 2000, MS.from(100);
        /// Maximum number of client connections.
        ///
        /// Further connections are refused. When this limit or one of the following limits is exceeded, the error names the key.
        max_connections: usize = ServerLimits::default().connections, PLAIN.from(1);
        /// Maximum number of connections from one IP address.
        max_connections_per_address: usize = ServerLimits::default().connections_per_address, PLAIN.from(1);
        /// Maximum number of concurrent requests and watches per connection; up to half may be watches.
        max_streams_per_connection: u32 = ServerLimits::default().streams_per_connection, PLAIN.from(1);
        /// Maximum number of watches across all clients.
        max_watches: usize = ServerLimits::default().watches;
        /// Maximum size of the headers of one request.
        max_header_bytes: u32 = ServerLimits::default().header_bytes, BYTES;
        /// Maximum size of one request, or of one batch of pipelined requests.
        max_request_bytes: usize = ServerLimits::default().request_bytes, BYTES.with(COMMAND_SIZE);
        /// Maximum total size of partially received requests; above this limit, the oldest one is rejected.
        max_partial_bytes: usize = ServerLimits::default().partial_bytes, BYTES.with(COMMAND_SIZE);
        /// Maximum total size of the responses that clients have not read yet.
        ///
        /// Above this limit, the connection with the most unread data is closed.
        max_unread_bytes: usize = ServerLimits::default().unread_bytes, BYTES;
        /// Timeout for receiving a request, measured from its first byte to its last.
        receive_timeout_ms: u64 = ServerLimits::default().receive_timeout.as_millis() as u64, MS.from(1);
        /// Maximum number of requests per second from one IP address; 0 means unlimited.
        max_requests_per_s: u32 = ServerLimits::default().requests_per_s;
    }

    /// Storage for the log and the data.
    storage: StorageSection {
        /// Backend for the log and the data.
        ///
        /// `file` keeps all data in memory too, `redb` and `rocksdb` can hold more data than memory, `sled` suits data up to the size of its
        /// cache, and `mem` loses everything on restart. A program can add other backends; `serve --help` lists them. The backend of a data
        /// directory cannot be changed. If this key is unset, an existing directory keeps its backend and a new one uses `file`, unless the
        /// program has another default.
        engine: Option<Engine> = None, PLAIN.like("rocksdb");
        /// Size of the read cache of the redb, rocksdb and sled backends.
        ///
        /// A larger cache speeds up reads when the data does not fit in memory. RocksDB uses up to an additional 64 MiB for write buffers.
        cache_bytes: u64 = 256 << 20, BYTES.from(1 << 20);
        /// Size of the in-memory cache from which recent log entries are replicated and applied.
        tail_bytes: usize = 16 << 20, BYTES;
        /// Chunk size for reading log entries that are no longer cached in memory.
        read_chunk_bytes: usize = 1 << 20, BYTES.from(1);
        /// Maximum size of a log segment.
        ///
        /// The log is purged in whole segments, so smaller segments save disk space but require more frequent file rotation.
        /// A new segment takes at most 1/64 of the free space, or 1 MiB if that is more.
        segment_bytes_max: u64 = 64 << 20, BYTES;
        /// Compression algorithm for new log entries.
        ///
        /// Existing entries can be read regardless of this setting.
        log_compression: Compression = Compression::None;
        /// The backend's own options, such as a connection string.
        ///
        /// Set each one as `storage.options.NAME`. An option that the backend does not declare is refused.
        options: StorageOptions = StorageOptions::default();
    }

    /// Snapshots, which allow the log to be purged and lagging replicas to catch up.
    ///
    /// The node takes a snapshot in the background whenever one of the thresholds is reached.
    snapshot: SnapshotSection {
        /// Number of applied entries that triggers a snapshot.
        ///
        /// Unless this key is set, the threshold is at least one entry per 256 bytes of the previous snapshot.
        entries: u64 = 1_000_000, PLAIN.from(1);
        /// Disk space of applied log entries that triggers a snapshot.
        ///
        /// If the previous snapshot is larger than this value, the size of that snapshot is used as the threshold instead. This keeps the
        /// amount of data written for snapshots in proportion to the amount written to the log.
        bytes: u64 = 256 << 20, BYTES.from(1);
        /// Interval between periodic snapshots, which are skipped if no entries were applied; 0 disables them.
        interval_s: u64 = 0, SECONDS;
        /// Number of snapshots to keep on disk.
        ///
        /// With a value of 2, the older snapshot is also removed if it is twice as large as the newer one, and at least 16 MiB larger.
        kept: usize = 2, PLAIN.from(1);
        /// Maximum number of snapshotted entries retained in the log so that lagging replicas can catch up.
        ///
        /// A replica that is further behind receives a snapshot instead. If this key is not set, or the replica has just received a
        /// snapshot, only the size of the log limits what is retained.
        max_entries_behind: u64 = 1 << 20;
        /// Maximum rate at which a snapshot is sent to one replica.
        ///
        /// A higher rate lets a new node catch up sooner, but leaves less bandwidth for writes.
        transfer_bytes_per_s: u64 = 64 << 20, BYTES_PER_S.from(1);
        /// Compression algorithm for snapshots.
        ///
        /// This key applies to the built-in key-value store, unless the application constructs that state machine itself. Snapshots from
        /// other nodes can be read regardless of this setting.
        compression: Compression = Compression::None;
        /// Take local snapshots: flush the key-value store and record its position, instead of keeping a second copy of the data.
        ///
        /// Recommended for clusters on `redb` or `rocksdb`; the other built-in backends ignore it. Repairing damaged data then requires a peer
        /// or a backup. Only one snapshot is kept, whatever `kept` says.
        checkpoints: bool = false;
    }

    /// Consistency checks, scrubbing and automatic repair.
    repair: RepairSection {
        /// Repair this replica automatically if its data is damaged, lost or different from the majority's.
        ///
        /// Damaged files are moved to the subdirectory `damaged`, and are never deleted. If this key is false, the node still repairs
        /// what a scrub can fix while it runs, and rebuilds a corrupt key-value store if its snapshot holds a copy. With other damage,
        /// it stops or refuses to start.
        automatic: bool = false;
        /// Maximum number of automatic repairs of this replica in one hour; 0 means unlimited.
        ///
        /// A further repair waits, so that a failing disk does not fill up with damaged copies.
        max_per_hour: usize = 10;
        /// Interval between checks that all replicas have the same state; 0 disables them, and those after a restart.
        check_interval_ms: u64 = 3_600_000, MS;
        /// Interval between scrubs, which read the stored data to find damage; 0 disables them.
        scrub_interval_ms: u64 = 86_400_000, MS;
        /// Maximum rate at which a check or a scrub reads data.
        scrub_bytes_per_s: u64 = 32 << 20, BYTES_PER_S.from(1);
    }

    /// Continuous backup, run by `d-engine serve` and the d-engine-backup crate.
    backup: BackupSection {
        /// Location of the backup: s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or file:///DIRECTORY.
        ///
        /// Set the same value on every member. One location holds one cluster, so a restored cluster needs a new one. Credentials and
        /// endpoints come from the environment, for example from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL.
        url: Option<String> = None, PLAIN.like("s3://bucket/prod");
        /// Interval between uploads of the log.
        ///
        /// If all nodes are lost, so are the writes of at most this interval plus the time of one upload.
        interval_s: u64 = 5, SECONDS.from(1).to(86_400);
        /// Interval between bases, which are full copies of the state.
        ///
        /// A base is also uploaded once the log since the last one is larger than both that base and 64 MiB.
        base_interval_s: u64 = 86_400, SECONDS.from(1);
        /// Number of days for which every point stays restorable; 0 keeps everything.
        keep_days: u32 = 7;
        /// Maximum size of the entries that a node keeps in its log only because they have not been uploaded.
        ///
        /// If an outage of the store exceeds it, the backup has a gap, and resumes with a new base.
        backlog_bytes: u64 = 1 << 30, BYTES.from(1 << 20);
        /// File with the keys that encrypt the backup, one per line; if unset, the backup is not encrypted.
        ///
        /// Generate a key with `openssl rand -hex 32`. The first key encrypts, and all of them decrypt.
        key_file: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/backup.key").with(&["backup.url"]);
        /// Ask the cloud's instance metadata service for credentials if the environment has none.
        instance_credentials: bool = false, PLAIN.with(&["backup.url"]);
    }

    /// TLS for peer and client connections. Files are PEM or DER, and can be replaced while the node is running.
    tls: TlsSection {
        /// Whether connections use TLS; defaults to required if a secret or a certificate is set, and to off otherwise.
        ///
        /// Use `optional`, with `node.insecure`, while you turn TLS on or off in a running cluster with a rolling restart.
        mode: Option<TlsMode> = None, PLAIN.like("required").with(&["tls.cert"]);
        /// File with the secret that the cluster's nodes and clients share.
        ///
        /// The node issues its own certificate from the secret, so no other key of this section but `mode` can be set. `d-engine certs
        /// secret` generates the file. The variable `D_ENGINE_SECRET_FILE` also sets this key. If it is unset, `D_ENGINE_SECRET` can hold
        /// the secret itself.
        secret_file: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/cluster.secret");
        /// The node's certificate, followed by any intermediate certificates.
        cert: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/node1.pem");
        /// The private key of the node's certificate.
        key: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/node1.key").with(&["tls.cert"]);
        /// The CAs that sign node certificates.
        ca: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/nodes-ca.pem").with(&["tls.cert"]);
        /// The CAs that sign client certificates; if unset, clients on other machines need a token instead.
        client_ca: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/clients-ca.pem").with(&["tls.cert"]);
        /// Host names or IP addresses, one of which every node certificate must list.
        ///
        /// A leading `*.` matches one label. If unset, any certificate from `tls.ca` can act as a node. This key is required if one CA
        /// signs both node and client certificates.
        node_names: Vec<String> = Vec::new(), PLAIN.like("node1.example,node2.example,node3.example").with(&["tls.cert"]);
        /// Certificate revocation lists for node and client certificates.
        ///
        /// Connections that use a revoked certificate are refused, or closed if they are already open.
        crl: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/crl.pem").with(&["tls.cert"]);
    }

    /// HTTP endpoints for probes, metrics scrapers and browsers. The node's main port also serves them.
    http: HttpSection {
        /// Address of a second port that serves only HTTP/1.1, without TLS or tokens, as ip:port.
        ///
        /// This port is intended for probes and scrapers that have no certificate. Expose it only to a trusted network.
        listen: Option<String> = None, PLAIN.like("127.0.0.1:9091").with(&["node.listen"]);
    }

    /// The etcd v3 API, served on a separate port by `d-engine serve` and the d-engine-etcd crate.
    etcd: EtcdSection {
        /// Address to listen on for the etcd v3 API, as ip:port.
        ///
        /// Setting this key turns on history for the whole cluster.
        listen: Option<String> = None, PLAIN.like("127.0.0.1:2379");
        /// Comma-separated URLs advertised to etcd clients.
        ///
        /// Defaults to the listen address. If the listen address is 0.0.0.0, the host of `node.advertise` is used with the etcd port.
        advertise: Option<String> = None, PLAIN.like("https://node1.example:2379").with(&["etcd.listen"]);
        /// Path to the TLS certificate for the etcd port; if set, the port accepts only TLS connections.
        ///
        /// If unset, the `tls` section applies to this port too.
        cert_file: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/node1.pem").with(&["etcd.key_file"]);
        /// Path to the private key for `etcd.cert_file`.
        key_file: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/node1.key").with(&["etcd.cert_file"]);
        /// The CAs that sign etcd client certificates; if set, every client must present a certificate.
        trusted_ca_file: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/clients-ca.pem").with(&["etcd.cert_file"]);
        /// Certificate revocation lists for etcd client certificates.
        client_crl_file: Option<PathBuf> = None, PLAIN.like("/etc/d-engine/crl.pem").with(&["etcd.trusted_ca_file"]);
        /// Use the common name in the client certificate as the user name if an etcd client sends no token.
        client_cert_auth: bool = false, PLAIN.with(&["etcd.trusted_ca_file"]);
        /// Address of a second port that serves only etcd's metrics and health checks, without TLS or a login, as ip:port.
        ///
        /// Expose it only to a trusted network.
        metrics_listen: Option<String> = None, PLAIN.like("127.0.0.1:2381").with(&["etcd.listen"]);
    }
}
