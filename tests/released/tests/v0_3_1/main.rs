//! The interface that commit 5f5ef2b (version 0.3.1) added to that of 0.3.0. See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]

#[rustfmt::skip]
mod api;
mod application;
mod backends;
mod binary;
mod configuration;
mod data;
mod features;
mod http;
mod library;
mod observed;
mod protocol;
mod reminders;
mod repaired;
mod support;
