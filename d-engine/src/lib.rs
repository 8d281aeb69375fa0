//! An embeddable Raft consensus engine with a built-in key-value store and pluggable storage.
//!
//! Start with [`Node`], or [`Client`] for a remote cluster. Both provide the methods of [`KeyValue`].
//!
//! This program runs a durable, linearizable store on one node. For three nodes, see [`cluster`]. A node needs a tokio runtime with I/O
//! and timers enabled, which must outlive it. One worker thread is enough.
//!
//! ```
//! # #[cfg(feature = "embedded")]
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let data = dir.path().join("data");
//! let node = d_engine::start(data).await?;
//! node.put("greeting", "hello").await?;
//! assert_eq!(node.get("greeting").await?.value.as_deref(), Some(&b"hello"[..]));
//! node.shutdown().await?;
//! # Ok(())
//! # }
//! # #[cfg(not(feature = "embedded"))]
//! # fn main() {}
//! ```
//!
//! # Your own logic
//!
//! A typed application defines commands and queries. The leader runs each command, and replicates its effects:
//!
//! ```
//! # #[cfg(all(feature = "app", feature = "embedded"))]
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! use d_engine::app::{App, Context, Handle, Table, View};
//! use d_engine::{Node, NodeConfig};
//!
//! const OWNERS: Table<u32, String> = Table::new("owners");
//! struct Seats;
//!
//! impl App for Seats {
//!     const NAME: &str = "seats";
//!     type Command = (u32, String);
//!     type Output = ();
//!     type Error = String;
//!     type Query = u32;
//!     type Answer = Option<String>;
//!     type Event = ();
//!
//!     fn apply(cx: &mut Context<'_, Self>, (seat, name): (u32, String)) -> Result<(), String> {
//!         if let Some(owner) = cx.get(OWNERS, &seat) {
//!             return Err(format!("taken by {owner}"));
//!         }
//!         cx.put(OWNERS, &seat, &name);
//!         Ok(())
//!     }
//!
//!     fn query(view: &View<'_>, seat: u32) -> Option<String> {
//!         view.get(OWNERS, &seat)
//!     }
//! }
//!
//! let node = Node::builder(NodeConfig::for_dir(data.path())).app::<Seats>().start().await?;
//! let seats = Handle::<Seats>::new(&node);
//! assert_eq!(seats.call((7, "Ada".into())).await?, Ok(()));
//! assert_eq!(seats.call((7, "Bob".into())).await?, Err("taken by Ada".into()));
//! # node.shutdown().await?;
//! # Ok(())
//! # }
//! # #[cfg(not(all(feature = "app", feature = "embedded")))]
//! # fn main() {}
//! ```
//!
//! | Use | When you need |
//! |---|---|
//! | [The key-value store](KeyValue) | Keys, transactions, watches, leases, or [locks and elections](coordination) |
//! | [`app::App`] | Your own commands, with typed tables, events and timers |
//! | [`InMemoryState`](state_machine::InMemoryState) | Your own data structure, if it fits in memory |
//! | [`OnDiskState`](state_machine::OnDiskState) | Your own database, such as SQLite or RocksDB |
//! | [`StateMachine`] | Your own storage and snapshot format |
//!
//! # Backends
//!
//! Select a backend with [`Node::builder(config).backend::<B>()`](NodeBuilder::backend). Otherwise the node uses the
//! [engine](config::Engine) that its configuration or data directory names.
//!
//! | `B` | Requires | Keeps the data |
//! |---|---|---|
//! | `file::Files` (default) | Feature `embedded` or `file` | In memory, with a log and checkpoints on disk |
//! | `redb::Redb` | Feature `redb` | On disk, in pure Rust |
//! | `rocksdb::RocksDb` | Feature `rocksdb`, a C++ compiler | On disk |
//! | `sled::Sled` | Feature `sled` | On disk; rebuilt after a crash |
//! | `mem::Memory` | Feature `embedded` or `mem` | In memory only |
//!
//! To write your own, see [`storage`].
//!
//! # Errors
//!
//! Starting a node returns [`StartupError`], requests return [`ClientError`], and backends return [`storage::Error`]. A write that fails
//! with [`ClientError::Unknown`] may or may not have been applied.
//!
//! # Features
//!
//! | Feature | Provides | Also enables |
//! |---|---|---|
//! | `embedded` | the file and mem backends and [`start`](fn@start), for one or more nodes in a single process | |
//! | `client` | [`Client`], which connects to a cluster with the framed protocol and falls back to gRPC | |
//! | `app` (default) | typed applications | |
//! | `file` (default) | the file backend | `embedded` |
//! | `server` (default) | networking between nodes and for clients | `client` |
//! | `ring` (default) | the cryptography for TLS, unless the process has installed a rustls provider | |
//! | `mem`, `rocksdb`, `sled` | the backend of that name | |
//! | `redb` | the redb backend, which requires Rust 1.90 | |
//! | `prometheus` | `metrics::install`, which makes nodes serve `/metrics` | `server` |
//! | `testing` | `testing::Cluster`, which injects faults, and laws for applications | `app`, `client`, `embedded` |
//! | `test-suite` | conformance tests for storage adaptors | |
//!
//! gRPC accounts for half of the crates in a default build. Its TLS library requires a C compiler. If your nodes do not need a
//! network, you can leave it out:
//!
//! ```toml
//! d-engine = { path = "…", default-features = false, features = ["embedded"] }
//! ```
//!
//! The manual covers deployment, security, backups and recovery. It starts at `docs/introduction.md` in the source repository.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "app")]
pub mod app;
mod apply;
mod backend;
mod builder;
pub mod config;
mod consensus;
mod damage;
mod data_dir;
mod disk;
mod error;
mod event_loop;
mod file_names;
mod host;
mod ids;
mod in_memory;
mod machine;
pub mod metrics;
mod node;
mod node_core;
mod on_disk;
mod rebuild;
mod remote;
#[cfg(feature = "embedded")]
mod shortcuts;
mod shutdown;
mod snapshots;
mod space;
mod standing;
mod start;
#[cfg(feature = "testing")]
pub mod testing;
mod transport;
mod util;
mod view;

pub use builder::{Assembled, NodeBuilder};
/// The type of keys and values. A [key](key_value::IntoKey) can also be borrowed; copy a borrowed value with `to_owned`.
///
pub use bytes::Bytes;
pub use config::ConfigErrors;
#[doc(inline)]
pub use config::NodeConfig;
pub use d_engine_api::{ClientError, KeyValue, ReadMode, Reply};
#[cfg(feature = "client")]
pub use d_engine_net::{Client, ClientOptions, ClientTls};
pub use d_engine_raft::NodeId;
pub use error::StartupError;
pub use node::Node;
pub use node_core::Committed;
#[cfg(feature = "embedded")]
pub use shortcuts::start;
pub use snapshots::archive;
#[doc(no_inline)]
pub use {
    cluster::Operation,
    key_value::Range,
    state_machine::{Entry, Error, KvStateMachine, LogId, Result, SnapshotMetadata, StateMachine},
    storage::{Backend, HardState, KvStore, StorageEngine},
};

/// Low-level: the encoding of key-value commands, for programs that read the committed log or wrap the built-in state machine. To read
/// and write keys, use [`KeyValue`].
///
pub use d_engine_types::command;

/// Requests and responses of [`KeyValue`].
pub mod key_value {
    pub use d_engine_api::{
        AppCallResponse, AppError, AppEvent, AppEvents, AppQueryResponse, AppStatus, CompareAndSwapResponse,
        CountResponse, Delete, DeleteRangeResponse, DeleteResponse, Digest, GetResponse, History, IntoKey, KeyValue,
        KvChange, KvLease, KvOp, KvOpResult, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseListResponse,
        LeaseRevokeResponse, LeaseTimeToLiveResponse, Put, PutResponse, PutWithResponse, Range, RangePages,
        RangeResponse, Reason, RecordsResponse, Relation, Session, Txn, TxnResponse, Watch, Watched, Watcher,
    };
    pub use d_engine_types::command::{KeySpan, KvCompare, KvRecord, KvTest};
}

/// Distributed locks, leader election and a service registry, built on the [`KeyValue`] of a [`Node`] or a client.
#[doc(inline)]
pub use d_engine_api::coordination;

/// Access control: users, permissions and tokens. The methods that manage them are on [`KeyValue`]. A custom state machine uses
/// [`NodeBuilder::authorize`] instead.
pub mod access {
    pub use crate::node_core::recover_admin;
    pub use d_engine_api::admission::{AccessAction, AccessRequest, AccessVerdict};
    pub use d_engine_api::{AccessList, AccessToken};
    pub use d_engine_types::command::{AccessControl, AccessError, AccessRights, AccessUser, KeyGrant, KeySpan};
}

/// Cluster membership changes, status reports and in-process clusters.
///
/// To form a cluster, run the same program on three machines, changing only the listen address:
///
/// ```no_run
/// # #[cfg(feature = "embedded")]
/// # async fn doc() -> Result<(), Box<dyn std::error::Error>> {
/// use d_engine::{Node, NodeConfig};
///
/// let config = NodeConfig::for_dir("./data")
///     .listen("10.0.0.1:9081")
///     .seeds(["10.0.0.1:9081", "10.0.0.2:9081", "10.0.0.3:9081"])
///     .secret_file("cluster.secret");
/// let node = Node::builder(config).start().await?;
/// node.wait_ready(std::time::Duration::from_secs(30)).await?;
/// # Ok(())
/// # }
/// ```
///
/// You can add, remove and replace members while the cluster is serving requests. See [`Node::add_learner`], [`Node::remove`] and
/// [`Node::replace`].
pub mod cluster {
    #[cfg(feature = "server")]
    pub use crate::host::inspect_host;
    #[cfg(feature = "embedded")]
    pub use crate::start::check::{StartCheck, Unchecked};
    pub use crate::transport::in_process::LocalRouter;
    pub use crate::util::clock::{BootClock, Clock};
    pub use crate::view::Leadership;
    pub use d_engine_api::{
        AppReport, AppliedTerm, BackupReport, CheckReport, CheckVerdict, ClusterNote, ClusterView, DigestReport,
        Directory, DuplicateReport, FailureKind, Host, InspectedSettings, Inspection, LeaderHint, MemberLevel,
        MemberRole, MemberStatus, MembershipError, NeededStores, NodeEvent, NodeReport, NodeRole, NodeStatus, NodeView,
        NoteLevel, Operated, Operation, Problem, Problems, Quota, Reach, RepairReport, ScrubReport, TransferProgress,
    };
    pub use d_engine_core::Membership;
    pub use d_engine_raft::StartError;
}

/// Runs a node over the application's own connections, without a port of its own.
///
/// Implement [`Dialer`](network::Dialer), pass a [`Network`](network::Network) to [`NodeBuilder::network`], and call
/// [`serve`](network::Network::serve) with each stream that the application accepts.
#[cfg(feature = "server")]
pub mod network {
    pub use async_trait::async_trait;
    pub use d_engine_net::network::{Dialer, Network, Remote, Stream};
}

/// Distributed tracing of requests, as `tracing` spans with the target [`REQUESTS`](trace::REQUESTS).
///
/// Nodes and clients propagate trace ids to the nodes that they call. If your program already has trace ids, for example from
/// OpenTelemetry, supply them with [`set_trace_ids`](trace::set_trace_ids).
pub mod trace {
    pub use d_engine_api::{REQUESTS, TraceContext, TraceIds, set_trace_ids};
}

/// Traits and types for implementing a state machine, and the built-in key-value state machine.
///
/// A [`StateMachine`] defines the effect of committed commands. If the state fits in memory, implementing
/// [`InMemoryState`](state_machine::InMemoryState) is enough. This example adds up the lengths of all commands:
///
/// ```
/// use d_engine::state_machine::{Bytes, Error, InMemory, InMemoryState, Result};
///
/// struct Counter(u64);
///
/// impl InMemoryState for Counter {
///     fn apply(&mut self, command: &[u8]) -> Bytes {
///         self.0 += command.len() as u64;
///         self.query(b"")
///     }
///     fn query(&self, _question: &[u8]) -> Bytes {
///         self.0.to_string().into()
///     }
///     fn save(&self) -> Vec<u8> {
///         self.0.to_le_bytes().to_vec()
///     }
///     fn restore(saved: &[u8]) -> Result<Self> {
///         saved.try_into().map(|count| Counter(u64::from_le_bytes(count))).map_err(Error::backend)
///     }
/// }
///
/// # #[cfg(feature = "embedded")]
/// # #[tokio::main]
/// # async fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let node = d_engine::Node::builder(d_engine::NodeConfig::for_dir(dir.path()))
///     .state_machine(std::sync::Arc::new(InMemory::new(Counter(0))))
///     .start()
///     .await?;
/// assert_eq!(&node.call("hello").await?.response[..], b"5");
/// # node.shutdown().await?;
/// # Ok(())
/// # }
/// # #[cfg(not(feature = "embedded"))]
/// # fn main() {}
/// ```
///
/// # Retries
///
/// [`Node::call`] and `Client::call` retry a command until its outcome is known or the request times out.
/// [`InMemory`](state_machine::InMemory) and [`OnDisk`](state_machine::OnDisk) apply it once. To retry after a timeout or a crash of the
/// caller, give the command a [key of its own](state_machine::CommandInfo::id).
///
/// Responses are stored for retries, so they are replicated state: every member and version must produce the same bytes.
pub mod state_machine {
    #[doc = include_str!("on_disk/by_hand.md")]
    pub mod by_hand {}

    pub use crate::builder::SharedStateMachine;
    pub use crate::in_memory::InMemory;
    #[cfg(feature = "test-suite")]
    pub use crate::in_memory::InMemoryBuilder;
    pub use crate::node::LogPosition;
    pub use crate::on_disk::{OnDisk, OnDiskHandle};
    #[cfg(feature = "test-suite")]
    pub use crate::on_disk::{OnDiskBuilder, OnDiskLaws};
    pub use d_engine_api::command_in;
    pub use d_engine_core::{
        ApplyResult, Bytes, CommandInfo, DigestView, Entry, EntryKind, Error, InMemoryState, KEY_VALUE_MACHINE, LogId,
        OnDiskState, Result, SnapshotChecksum, SnapshotMetadata, SnapshotView, StateDigest, StateMachine, WatchSink,
        async_trait,
    };
    #[doc(hidden)]
    pub use d_engine_kv::SnapshotKeys;
    // For the binary, which describes the application in an archive.
    #[doc(hidden)]
    pub use d_engine_kv::app::Summary as AppSummary;
    pub use d_engine_kv::{KvStateMachine, SnapshotContent};
    pub use d_engine_types::{ChecksumWriter, Reader};
}

/// Traits and types for implementing a storage adaptor.
///
/// An adaptor implements [`Backend`], and its crate needs only `d-engine-core`. Test it with `d-engine-test-suite`, whose modules
/// `storage_engine_test` and `state_machine_test` contain the laws, and whose `Ext4` simulates power cuts.
pub mod storage {
    pub use crate::data_dir::engine_name::engine_of;
    #[doc(hidden)]
    pub use d_engine_core::Identity;
    pub use d_engine_core::{
        Backend, BackendOption, BackendOptions, Bytes, Checkpoints, Direction, Entry, EntryKind, Error, HardState,
        KeyRange, KvLog, KvStorageEngine, KvStore, KvView, LogId, LogStore, LogSummary, MetaStore, Remedy,
        RemoteStores, Result, Scrubber, StorageEngine, StoreLimits, StoreLocation, StoreMetric, WriteBatch, WriteOp,
        async_trait, directory, scrub_pairs,
    };
    #[doc(hidden)]
    pub use d_engine_types::{foreign_text, space};
}

/// Create a new cluster from an archive, from a surviving data directory after quorum is lost, or from an existing database.
pub mod recovery {
    pub use crate::data_dir::seal::is_sealed;
    pub use crate::data_dir::volume::copy_store;
    pub use crate::rebuild::{DataCheck, check_archive, save_checked};
    pub use crate::rebuild::{
        NewCluster, NodeStores, RebuildError, Recovered, Restore, Revisions, SalvageOptions, Salvaged, Survivor, adopt,
        replay, restore, state_digest,
    };
    pub use crate::remote::claims::Takeover;
    #[cfg(feature = "embedded")]
    pub use crate::shortcuts::{file_stores, stores};
    pub use crate::snapshots::store::check::{can_rebuild_state, check_snapshots};
    pub use crate::start::repair::open_repaired;
    pub use d_engine_api::{PartNames, SnapshotHead, SnapshotSource};
    #[doc(hidden)]
    pub use d_engine_kv::Seed;
}

/// What the command line, the etcd API and the backup need from the node. It can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::backend::{AnyBackend, Storage as AnyStorage};
    pub use crate::data_dir::init::init;
    pub use crate::data_dir::location::{is_copy, trust_copy};
    pub use crate::remote::{Holder as StoreHolder, Remote};
    #[cfg(feature = "server")]
    pub use crate::start::repair::RepairNotice;
    pub use d_engine_api::text;
    #[cfg(feature = "client")]
    pub use d_engine_net::crypto_provider;
}

/// File storage: a segmented write-ahead log and a checkpointed key-value store.
#[cfg(feature = "embedded")]
pub use d_engine_file as file;
/// Volatile storage in memory.
#[cfg(any(feature = "embedded", feature = "mem"))]
pub use d_engine_mem as mem;
/// redb storage, for data larger than memory, in pure Rust.
#[cfg(feature = "redb")]
pub use d_engine_redb as redb;
/// RocksDB storage, for data larger than memory. RocksDB is built from source, which requires a C++ compiler and libclang.
#[cfg(feature = "rocksdb")]
pub use d_engine_rocksdb as rocksdb;
/// Storage on sled. Read its limitations before you use it.
#[cfg(feature = "sled")]
pub use d_engine_sled as sled;
/// The laws for a storage engine, from `d-engine-test-suite`.
#[cfg(feature = "test-suite")]
#[doc(no_inline)]
pub use d_engine_test_suite::storage_engine_test;

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
