//! The interface that commit fee3edb (version 0.3.5) added to that of 0.3.4. See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]
#![allow(dead_code, reason = "the shared files also serve other programs")]

mod ahead;
#[rustfmt::skip]
mod api;
mod binary;
mod data;
mod features;
mod flags;
mod machines;
mod notebook;
mod observed;
mod protocol;
mod stores;
mod support;
