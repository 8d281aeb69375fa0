//! The tests of the redb backend.

#![allow(clippy::unwrap_used, reason = "tests")]

mod laws;
mod store;
