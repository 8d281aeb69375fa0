//! Integration tests of the in-memory backend.

#![allow(clippy::unwrap_used, reason = "tests")]

mod full_leaves;
mod laws;
