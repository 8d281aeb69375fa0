//! What must work on Windows. `cargo verify windows` runs it under Wine.

#![cfg(windows)]
#![allow(clippy::unwrap_used, reason = "tests")]

mod laws;
mod programs;
