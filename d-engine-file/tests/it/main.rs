//! Integration tests of the file backend. Tests that start processes or count allocations are separate programs.

#![allow(clippy::unwrap_used, reason = "tests")]

mod bad_directories;
mod common;
mod crash_images;
mod damage;
mod doubt;
mod every_byte;
mod faults;
mod golden;
mod kv_store;
mod log_store;
mod recycling;
mod scrub;
