//! The program, on real processes.
#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test")]

mod readme;
mod retries;
mod service;
mod task;

const PROGRAM: &str = env!("CARGO_BIN_EXE_sqlite-cluster");
