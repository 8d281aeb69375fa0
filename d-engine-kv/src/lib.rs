//! The replicated key-value state machine of d-engine, over any [`KvStore`](d_engine_core::KvStore).
//!
//! [`KvStateMachine::new`] turns an ordered map with atomic batches into a complete state machine. Its commands,
//! outcomes, queries and responses are defined in the [`command`](d_engine_core::command) module of `d-engine-core`;
//! this crate executes them.
//!
//! The crate knows nothing about consensus or networking, and the state depends only on the applied entries. The leader
//! times leases separately, and its decisions arrive through the log.

mod access;
pub mod app;
mod bookkeeping_cache;
mod budget;
mod change;
mod changed_keys;
#[doc(hidden)]
pub mod checkpoint;
mod cluster_label;
mod count;
mod deferred;
mod deferred_delete;
mod digest;
mod evaluate;
mod fault;
mod history_clock;
mod history_ops;
mod history_size;
mod holds;
mod inspect;
mod installed;
mod layout;
mod lease_clock;
mod leases;
mod machine;
mod outcome_buffer;
mod overflow;
mod overlay;
mod past;
mod past_range;
mod query;
mod record;
mod record_buffer;
mod records_size;
mod removal;
mod retention;
mod retry;
mod run;
mod scan;
mod seed;
mod sessions;
mod snapshot;
mod snapshot_search;
mod space;
mod sparing;
mod staging;
mod stub;
mod tables;
mod threads;
mod undo;
mod watch;

pub use app::Handler;
pub use inspect::SnapshotContent;
pub use machine::KvStateMachine;
pub use seed::Seed;
pub use snapshot::{INSTALL_IN_PLACE_BYTES, SNAPSHOT_FILE};
pub use snapshot_search::checkpoint_position;

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
