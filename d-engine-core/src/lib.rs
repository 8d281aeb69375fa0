//! The storage and state machine traits of d-engine, with the types that they use and their on-disk encodings.
//!
//! A storage adaptor needs only this crate, plus `d-engine-test-suite` for its tests. The crate contains no consensus logic,
//! async runtime or network protocol, and performs no I/O except for the snapshots of [`InMemory`].
//!
//! * [`StorageEngine`] combines a [`LogStore`] for the Raft log and a [`MetaStore`] for the hard state.
//! * [`StateMachine`] applies committed entries. [`InMemoryState`] is a simpler alternative for state that fits in memory.
//! * [`KvStore`] is an ordered map with atomic batches, and the quickest way to write a backend. [`KvStorageEngine`] stores the
//!   log in one.

mod codec;
pub mod command;
mod compact;
mod entry;
mod entry_maker;
mod error;
mod hard_state;
mod in_memory;
mod kv_engine;
mod kv_store;
mod membership;
pub mod slot;
pub mod snapshot;
mod snapshot_metadata;
mod state_machine;
mod storage;

/// The attribute required on implementations of the async traits.
pub use async_trait::async_trait;
/// The cheaply cloneable byte buffer used in the traits' signatures.
pub use bytes::Bytes;
pub use codec::{Reader, checksum};
pub use command::{KvAnswer, KvCommand, KvOutcome, KvQuery, KvRecord, KvReject, KvRequest};
pub use compact::{compact_bytes, compact_pair};
pub use entry::{ENTRY_HEADER_LEN, Entry, EntryKind, LogId};
pub use entry_maker::EntryMaker;
pub use error::{Error, Result, Severity};
pub use hard_state::{HardState, Identity};
pub use in_memory::{InMemory, InMemoryState};
pub use kv_engine::{KvLog, KvStorageEngine};
pub use kv_store::{Direction, KeyRange, KvStore, KvView, SHORT_VALUE_MAX, WriteBatch, WriteOp};
pub use membership::{ClusterSettings, Member, MemberKind, Membership};
pub use snapshot::ChecksumWriter;
pub use snapshot_metadata::{SnapshotChecksum, SnapshotMetadata};
pub use state_machine::{ApplyResult, KeyValueCounts, SnapshotView, StateMachine, WatchSink};
pub use storage::{LogStore, LogSummary, MetaStore, StorageEngine};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
