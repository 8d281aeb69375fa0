//! The data of every release opens, and has the state that the release reported.
#![allow(clippy::unwrap_used, reason = "tests")]

mod ahead;
#[cfg(feature = "backup")]
mod backups;
mod derived_ids;
mod machines;
mod orders;
mod redb;
mod releases;
mod reminders;
mod restored;
mod sled;
mod split_pairs;
mod support;
