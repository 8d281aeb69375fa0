//! Continuous backup in commit 8fc0e7f (version 0.3.4). See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]
#![allow(dead_code, reason = "the shared files also serve other programs")]

mod data;
mod library;
mod support;
