//! The deterministic simulator: drivers on simulated disks, networks and clocks, in one seeded world.
//!
//! The seed determines everything: which faults are enabled, their intensity, every delay and every crash. The same
//! seed always produces the same trace. After each step, the laws of Raft are checked across all nodes
//! ([`Simulation::run`]). At the end, the faults stop, and the cluster must converge and serve requests again.
//! Scenarios can also script a [`World`] directly.
#![doc = include_str!("README.md")]

mod checks;
mod clients;
mod copies;
mod damage;
mod devices;
mod disk;
mod extremes;
mod faults;
mod holds;
mod injection;
mod leader_checks;
mod losses;
mod mask;
mod network;
mod node;
mod operator;
mod progress;
mod quorum;
mod relevance;
mod repair;
mod report;
mod restarts;
mod rollback;
mod run;
mod schedule;
mod script;
mod shrink;
mod snapshots;
mod trace;
mod traffic;
mod world;

pub use clients::Outcome;
pub use faults::{FAULTS, Fault, FaultCounts};
pub use mask::{Disturbance, Kept, Millis, Occurrence};
pub use network::MAX_NODES;
pub use rollback::Copies;
pub use run::{Options, Report, Simulation, Summary, Violation, run_seeds};
pub use shrink::{Shrunk, replay, shrink};
pub(crate) use trace::in_words;
pub use world::{Filter, World};

/// A violated law, without the context of the run.
#[derive(Debug, Clone)]
pub(crate) struct Breach {
    pub(crate) property: &'static str,
    pub(crate) detail: String,
}

impl Breach {
    pub(crate) fn new(property: &'static str, detail: impl Into<String>) -> Self {
        Self { property, detail: detail.into() }
    }
}
