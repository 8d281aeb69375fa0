//! The interface that commit d2a2840 (version 0.3.2) added to that of 0.3.1. See this crate's README for the rules.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]

#[rustfmt::skip]
mod api;
mod application;
mod binary;
mod configuration;
mod data;
mod observed;
mod orders;
mod protocol;
mod seeds;
mod small;
mod stores;
#[allow(dead_code, reason = "this file also serves other programs")]
mod support;
