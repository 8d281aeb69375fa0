//! Storage for d-engine on [sled](https://docs.rs/sled) 0.34.
//!
//! Pass [`Sled`] to `NodeBuilder::backend`. It keeps the Raft log and the hard state in files, and has the node
//! [rebuild the data after a crash](d_engine_core::Backend::REBUILDS_DATA_AFTER_CRASH), so acknowledged writes survive power loss.
//!
//! ```text
//! <dir>/LOCK      held while the directory is open
//! <dir>/FORMAT    what the directory holds, and the version of its format; written once it can be used
//! <dir>/sled/     sled's own files; a log in files has those of `d-engine-file` instead
//! <dir>/CURRENT   names the directory that has replaced `sled/`, after installing a snapshot or returning space
//! ```
//!
//! * [`Sled`]: the backend, which opens the two stores below.
//! * [`SledStorageEngine`]: the Raft log ([`SledLogStore`]) and the hard state ([`SledMetaStore`]).
//! * [`SledKvStore`]: a key-value store for the state machine.
//!
//! # Weaknesses of sled
//!
//! The node does not protect a [`SledKvStore`] that a program opens itself, or a directory whose log is in sled. Such a log comes from
//! [`SledStorageEngine::open`], or from version 0.3.1 or earlier, and votes in a multi-node cluster only with `allow_unsafe_voters`.
//!
//! * **A power failure can lose flushed data.** On Linux, sled's `flush` is `sync_file_range`, which persists
//!   neither the file's length nor the device's cache. This crate syncs sled's files after each flush, which makes a
//!   flushed write durable at that moment. But sled moves live pages and then overwrites their old location, with only
//!   `sync_file_range` in between, so a power loss at that point can lose pages that were durable.
//! * **Damage can look like a shorter log.** sled treats a damaged record as the end of its own log. The remaining data
//!   is checked (every entry has a checksum, and a hole is `Corrupt`), but the loss of newer entries or of the hard
//!   state cannot be detected. Some damage makes sled panic on opening; that is caught and reported as `Corrupt`.
//! * **A failed write can destroy the store.** After an I/O error in one of sled's own writes, the next open may find
//!   damage. A full disk is also an error until the store is reopened. If an fsync fails while the store closes, sled
//!   panics; that is caught, but still appears in the log.
//! * **Write amplification is high.** sled also keeps removed data for a while.
//! * Version 0.34 no longer gets fixes, and its successor is unfinished.

mod backend;
mod cursor;
mod database;
mod descending;
mod engine;
mod generation;
mod journal;
mod kv_store;
mod log_store;
mod long_keys;
mod meta_store;
mod mirror;
mod scan;
mod trees;

pub use backend::Sled;
pub use engine::{SledLogStore, SledMetaStore, SledStorageEngine};
pub use kv_store::SledKvStore;
