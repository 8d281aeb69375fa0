//! Continuous backup in commit d2a2840 (version 0.3.2). See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]
#![allow(dead_code, reason = "the shared files also serve other programs")]

#[rustfmt::skip]
mod api;
mod binary;
mod data;
mod library;
mod observed;
mod support;
