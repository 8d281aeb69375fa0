//! Continuous backup in commit 2beae93 (version 0.3.3). See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]
#![allow(dead_code, reason = "the shared files also serve other programs")]

#[rustfmt::skip]
mod api;
mod data;
mod flags;
mod library;
mod support;
