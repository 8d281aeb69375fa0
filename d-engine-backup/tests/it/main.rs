//! Real nodes that back up into a store with faults.

#![allow(clippy::unwrap_used, reason = "tests")]

mod base_checks;
mod common;
mod damage;
mod faulty;
mod golden;
mod linked_bases;
mod restarts;
mod slow;
mod uploads;
mod writers;
