//! Tests against private SeaweedFS servers.

#![allow(clippy::unwrap_used, reason = "tests")]

mod cluster;
#[path = "../../../../tests/data/unpack.rs"]
mod data;
mod laws;
mod released;
mod store;
#[path = "../support/mod.rs"]
mod support;
