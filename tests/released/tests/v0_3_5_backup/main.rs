//! Continuous backup in commit fee3edb (version 0.3.5). See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]
#![allow(dead_code, reason = "the shared files also serve other programs")]

#[rustfmt::skip]
mod api;
mod binary;
mod data;
mod library;
mod observed;
mod redb;
mod support;
