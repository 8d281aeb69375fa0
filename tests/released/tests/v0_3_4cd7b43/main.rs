//! The interface that commit 4cd7b43 (version 0.3.0) added to the one in `v0_3`. See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]

#[rustfmt::skip]
mod api;
mod binary;
mod configuration;
mod features;
mod http;
mod library;
mod metrics;
mod protocol;
mod support;
