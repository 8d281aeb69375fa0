//! Tests against private PostgreSQL servers.

#![allow(clippy::unwrap_used, reason = "tests")]

mod cluster;
mod laws;
mod released;
