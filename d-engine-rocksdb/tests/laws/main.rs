//! The laws of the test suite on the RocksDB backend.
//!
//! A separate program, because the laws start child processes, and a child briefly holds every file lock of its parent.

#![allow(clippy::unwrap_used, reason = "tests")]

mod builder;
mod in_one_call;
mod one_by_one;
