//! Integration tests of the consensus core. The tests that count allocations are a separate program.

#![allow(clippy::unwrap_used, reason = "tests")]

mod announcements;
mod common;
mod directed;
mod driver;
mod explorer;
mod liveness;
mod membership;
mod paper;
mod quorum;
mod scenarios;
mod scenarios_changes;
mod scenarios_copies;
mod scenarios_damage;
mod scenarios_durability;
mod scenarios_elections;
mod scenarios_full_disk;
mod scenarios_leases;
mod scenarios_membership;
mod scenarios_reads;
mod scenarios_replication;
mod scenarios_slow_disks;
mod scenarios_slow_links;
mod simulation;
mod three_drivers;
mod world;
