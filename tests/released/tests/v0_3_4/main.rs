//! The interface that commit 8fc0e7f (version 0.3.4) added to that of 0.3.3. See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]
#![allow(dead_code, reason = "the shared files also serve other programs")]

#[rustfmt::skip]
mod api;
mod data;
mod flags;
mod journal;
mod protocol;
mod stores;
mod support;
