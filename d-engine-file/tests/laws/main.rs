//! The laws of the test suite on the file backend.
//!
//! A separate program, because the laws start child processes, and a child briefly holds every file lock of its parent.

#![allow(clippy::unwrap_used, reason = "tests")]

mod builder;
#[path = "../it/common/mod.rs"]
mod common;
mod in_one_call;
mod one_by_one;
