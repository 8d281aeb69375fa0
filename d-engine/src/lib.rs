//! An embeddable Raft consensus engine with pluggable storage.
//!
//! # One node
//!
//! This example runs a durable, linearizable key-value store inside the current process:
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
//! [`Node`] and [`Client`], which connects to a remote cluster, both provide the methods of [`KeyValue`], so code that takes a `&KeyValue`
//! works with either. The request and response types are in [`key_value`].
//!
//! # Three nodes
//!
//! Run the same program on three machines, changing only the node id and the listen address:
//!
//! ```no_run
//! # #[cfg(feature = "embedded")]
//! # async fn doc() -> Result<(), Box<dyn std::error::Error>> {
//! use d_engine::{Node, NodeConfig};
//!
//! let config = NodeConfig::new(1, "./n1")
//!     .listen("10.0.0.1:9081")
//!     .peers([(1, "10.0.0.1:9081"), (2, "10.0.0.2:9081"), (3, "10.0.0.3:9081")]);
//! let node = Node::builder(config).start().await?;
//! node.wait_ready(std::time::Duration::from_secs(30)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! You can add, remove and replace members while the cluster is serving requests. See [`Node::add_learner`], [`Node::remove`],
//! [`Node::replace`] and the [`cluster`] module.
//!
//! # Configuration
//!
//! Build a [`NodeConfig`] in code, as above, or load it from a file, environment variables and flags:
//!
//! ```
//! let config = d_engine::NodeConfig::from_toml("node.toml", "[node]\nid = 1\ndata_dir = './n1'\n[raft]\nlease_reads = true")?;
//! assert!(config.raft.lease_reads);
//! # Ok::<(), d_engine::ConfigErrors>(())
//! ```
//!
//! # Your own logic
//!
//! The `app` module replicates your own logic with serde commands, typed tables, events and timers, and applies each command once.
//!
//! # Custom state machines
//!
//! A [`StateMachine`] defines the effect of committed commands. If the state fits in memory, implementing
//! [`InMemoryState`](state_machine::InMemoryState) is enough. This example adds up the lengths of all commands:
//!
//! ```
//! use d_engine::state_machine::{Bytes, Error, InMemory, InMemoryState, Result};
//!
//! struct Counter(u64);
//!
//! impl InMemoryState for Counter {
//!     fn apply(&mut self, command: &[u8]) -> Bytes {
//!         self.0 += command.len() as u64;
//!         self.query(b"")
//!     }
//!     fn query(&self, _question: &[u8]) -> Bytes {
//!         self.0.to_string().into()
//!     }
//!     fn save(&self) -> Vec<u8> {
//!         self.0.to_le_bytes().to_vec()
//!     }
//!     fn restore(saved: &[u8]) -> Result<Self> {
//!         saved.try_into().map(|count| Counter(u64::from_le_bytes(count))).map_err(Error::backend)
//!     }
//! }
//!
//! # #[cfg(feature = "embedded")]
//! # #[tokio::main]
//! # async fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! let node = d_engine::Node::builder(d_engine::NodeConfig::for_dir(dir.path()))
//!     .state_machine(std::sync::Arc::new(InMemory::new(Counter(0))))
//!     .start()
//!     .await?;
//! assert_eq!(&node.propose("hello").await?.response[..], b"5");
//! # node.shutdown().await?;
//! # Ok(())
//! # }
//! # #[cfg(not(feature = "embedded"))]
//! # fn main() {}
//! ```
//!
//! # Retries
//!
//! A write that fails with [`ClientError::Unknown`] may or may not have been applied. [`Client`] retries key-value writes within a session,
//! so the built-in store applies each of them at most once. This guarantee does not extend to custom state machines: a command that is
//! submitted again can be applied twice, so make commands idempotent or deduplicate them in the state machine.
//!
//! # Locks and elections
//!
//! [`KeyValue::lock`] acquires a distributed lock. The [`coordination`] module provides locks, leader election among your application's
//! processes, and a service registry.
//!
//! # Fault injection
//!
//! With the `testing` feature, `testing::Cluster` runs complete nodes in one process, and kills and partitions them on a schedule derived
//! from a seed.
//!
//! # Storage
//!
//! A node uses the [`config::Engine`] named in the configuration, provided that its feature is enabled: `file` (the default),
//! `mem`, `rocksdb` (for data larger than memory) or `sled` (experimental). [`NodeBuilder::backend`] selects any other [`Backend`].
//!
//! The traits for storage adaptors are in [`storage`]. An adaptor crate only needs to depend on `d-engine-core`, and can be tested with
//! `d-engine-test-suite`.
//!
//! # Features
//!
//! | feature | provides | also enables |
//! |---|---|---|
//! | `embedded` | file storage and [`start`](fn@start), for one or more nodes in a single process | |
//! | `client` | [`Client`], which connects to a cluster with the framed protocol and falls back to gRPC | |
//! | `app` (default) | typed applications | |
//! | `file` (default) | | `embedded`, `client` |
//! | `server` (default) | networking between nodes and for clients | `client` |
//! | `mem`, `rocksdb`, `sled` | the storage engine of that name | `client` |
//! | `prometheus` | `metrics::install`, which makes nodes serve `/metrics` | `server` |
//! | `testing` | in-process clusters and laws for application tests | `app`, `file` |
//! | `test-suite` | conformance tests for storage adaptors | `client` |
//!
//! gRPC accounts for half of the crates in a default build. If your nodes do not need a network, you can leave it out:
//!
//! ```toml
//! d-engine = { path = "…", default-features = false, features = ["embedded"] }
//! ```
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
mod host;
mod lifecycle;
pub mod metrics;
mod node;
mod node_core;
mod open;
mod rebuild;
mod repair;
#[cfg(feature = "embedded")]
mod shortcuts;
mod snapshots;
#[cfg(feature = "testing")]
pub mod testing;
mod transport;
mod util;
mod view;

pub use builder::{Assembled, NodeBuilder, SharedStateMachine};
pub use config::{ConfigErrors, NodeConfig};
pub use d_engine_api::{ClientError, KeyValue, ReadMode, Reply};
pub use d_engine_core::{Backend, Error, Result, StateMachine, StorageEngine};
pub use d_engine_kv::{Handler, KvStateMachine};
#[cfg(feature = "client")]
pub use d_engine_net::{Client, ClientOptions, ClientTls};
pub use d_engine_raft::NodeId;
pub use data_dir::engine_name::engine_of;
pub use error::StartupError;
pub use node::Node;
pub use node_core::Committed;
#[cfg(feature = "embedded")]
pub use shortcuts::{check_start, file_stores, open, start, stores};
pub use snapshots::archive;
pub use transport::in_process::LocalRouter;
pub use util::clock::{BootClock, Clock};
pub use view::Leadership;

/// Commands, outcomes, queries and watches of the built-in key-value store, and their encoding.
pub use d_engine_types::command;

/// Requests and responses of [`KeyValue`].
pub mod key_value {
    pub use d_engine_api::{
        AppCallResponse, AppError, AppEvent, AppEvents, AppQueryResponse, AppStatus, CompareAndSwapResponse,
        CountResponse, Delete, DeleteRangeResponse, DeleteResponse, Digest, GetResponse, History, KeyValue, KvChange,
        KvLease, KvOp, KvOpResult, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseListResponse, LeaseRevokeResponse,
        LeaseTimeToLiveResponse, Put, PutResponse, PutWithResponse, Range, RangeResponse, Reason, RecordsResponse,
        Relation, Session, Txn, TxnResponse, Watch, Watched, Watcher,
    };
}

/// Distributed locks, leader election and a service registry, built on the [`KeyValue`] of a [`Node`] or a client.
#[doc(inline)]
pub use d_engine_api::coordination;

/// Access control: users, permissions and tokens. The methods that manage them are on [`KeyValue`].
pub mod access {
    pub use crate::node_core::recover_admin;
    pub use d_engine_api::{AccessList, AccessToken};
    pub use d_engine_types::command::{AccessControl, AccessError, AccessRights, AccessUser, KeyGrant, KeySpan};
}

/// Cluster membership changes and status reports.
pub mod cluster {
    pub use crate::Leadership;
    #[cfg(feature = "server")]
    pub use crate::host::inspect_host;
    pub use d_engine_api::{
        AppReport, BackupReport, CheckReport, CheckVerdict, ClusterNote, ClusterView, DigestReport, Directory,
        FailureKind, Host, InspectedSettings, Inspection, LeaderHint, MemberStatus, MembershipError, NodeEvent,
        NodeReport, NodeStatus, NodeView, NoteLevel, Operated, Operation, Quota, Reach, RepairReport, ScrubReport,
        TransferProgress,
    };
    pub use d_engine_core::Membership;
}

/// Distributed tracing of requests, as `tracing` spans with the target [`REQUESTS`](trace::REQUESTS).
///
/// Nodes and clients propagate trace ids to the nodes that they call. If your program already has trace ids, for example from
/// OpenTelemetry, supply them with [`set_trace_ids`](trace::set_trace_ids).
pub mod trace {
    pub use d_engine_api::{REQUESTS, TraceContext, TraceIds, set_trace_ids};
}

/// Traits and types for implementing a state machine, and the built-in key-value state machine.
pub mod state_machine {
    pub use d_engine_core::{
        ApplyResult, Bytes, DigestView, Entry, EntryKind, Error, InMemory, InMemoryState, KEY_VALUE_MACHINE, LogId,
        Result, SnapshotChecksum, SnapshotMetadata, SnapshotView, StateDigest, StateMachine, WatchSink, async_trait,
    };
    pub use d_engine_kv::{KvStateMachine, SnapshotContent, app};
    pub use d_engine_types::{ChecksumWriter, Reader};
}

/// Traits and types for implementing a storage adaptor.
pub mod storage {
    pub use crate::data_dir::renewed::open_renewed;
    pub use d_engine_core::{
        Backend, BackendOptions, Bytes, Direction, Entry, EntryKind, Error, HardState, KeyRange, KvLog,
        KvStorageEngine, KvStore, KvView, LogId, LogStore, LogSummary, MetaStore, Remedy, Result, Scrubber,
        StorageEngine, WriteBatch, WriteOp, async_trait, scrub_pairs,
    };
}

/// Disaster recovery: create a new cluster from an archive, or from a surviving data directory after quorum is lost.
pub mod recovery {
    pub use crate::rebuild::{
        NewCluster, NodeStores, RebuildError, Recovered, Restore, Revisions, SalvageOptions, Salvaged, Survivor,
        replay, restore, state_digest,
    };
    pub use crate::repair::open_repaired;
    pub use crate::snapshots::store::check::check_snapshots;
    pub use d_engine_api::{PartNames, SnapshotHead, SnapshotSource};
    #[doc(hidden)]
    pub use d_engine_kv::Seed;
}

// The same items under the paths that they have had before the modules.
#[doc(hidden)]
#[allow(deprecated, reason = "programs use the former names")]
pub use d_engine_api::{
    Counted, Decided, Deleted, Got, Granted, KeptAlive, Leased, LeasesListed, Listed, Removed, Replaced, Revoked,
    Swapped, Written,
};
#[doc(hidden)]
pub use {
    config::{
        ClusterSection, Compression, ConfigProblem, Explained, LimitsSection, NodeSection, Origin, Place, RaftSection,
        SnapshotSection, StorageSection,
    },
    d_engine_api::{
        Delete, Digest, KvChange, KvLease, KvOp, KvOpResult, LeaderHint, MemberStatus, MembershipError, NodeStatus,
        Operated, Operation, Put, Range, Reason, Relation, Session, SnapshotHead, SnapshotSource, TransferProgress,
        Txn, Watch, Watched, Watcher,
    },
    d_engine_core::{
        ApplyResult, Entry, EntryKind, HardState, KvAnswer, KvCommand, KvOutcome, KvQuery, KvRecord, KvStore, LogId,
        Membership, SnapshotChecksum, SnapshotMetadata, SnapshotView, WatchSink,
    },
    d_engine_kv::SnapshotContent,
    d_engine_raft::StartError,
    rebuild::{NewCluster, NodeStores, RebuildError, Recovered, Restore, Survivor, restore},
};
// For the binary, which opens the log of any backend.
#[doc(hidden)]
pub use backend::{AnyBackend, Storage as AnyStorage};
// For the binary, which reads text files as well.
#[doc(hidden)]
pub use util::text;

/// File storage: a segmented write-ahead log and a checkpointed key-value store.
#[cfg(feature = "embedded")]
pub use d_engine_file as file;
/// Volatile storage in memory.
#[cfg(feature = "mem")]
pub use d_engine_mem as mem;
/// RocksDB storage, for data larger than memory. RocksDB is built from source, which requires a C++ compiler and libclang.
#[cfg(feature = "rocksdb")]
pub use d_engine_rocksdb as rocksdb;
/// Experimental storage on sled. Read its limitations before you use it.
#[cfg(feature = "sled")]
pub use d_engine_sled as sled;
/// Conformance tests for storage adaptors and state machines.
#[cfg(feature = "test-suite")]
pub use d_engine_test_suite::{Ext4, state_machine_test, storage_engine_test};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
