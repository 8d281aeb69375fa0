//! A bounded model checker: a breadth-first search of every state that a small cluster can reach.
//!
//! Each node is a real [`Raft`](crate::Raft) core with a simulated disk, and each step gives one core an input. The
//! search enumerates the choices: which message arrives next, if any; whose timer fires; whose disk completes its next
//! write; which node loses power, and how much of its unsynced data survives.
#![doc = include_str!("README.md")]

mod canonical;
mod describe;
mod envelope;
mod history;
mod laws;
mod replica;
mod search;
mod store;

use std::fmt;
use std::time::Duration;

use crate::Mutant;

pub use search::{explore, explore_with_copy, explore_with_transfers};

/// The maximum number of nodes in a search.
pub const MAX_NODES: u64 = 5;
/// The maximum number of messages in flight.
pub const MAX_MESSAGES: usize = 8;

/// The bounds of a search, within which it is exhaustive.
#[derive(Debug, Clone)]
pub struct Bounds {
    /// The number of voters. All are formed before the search starts.
    pub nodes: u64,
    /// The number of terms in which a node may campaign.
    pub terms: u64,
    /// The number of commands that clients propose, in addition to each leader's no-op.
    pub entries: u8,
    /// Crashes, each with a restart.
    pub crashes: u8,
    /// The maximum number of messages in flight. Sending more causes others to be lost.
    pub messages: usize,
    /// Messages that arrive twice.
    pub duplicates: u8,
    /// The number of disks that may lag at the same time. The others complete writes immediately.
    pub lagging: usize,
    /// The replication sessions that a leader may open after its first, which bounds how often it can find a log
    /// mismatch.
    pub streams: u64,
    /// States after which the search gives up.
    pub states: usize,
    /// Also check rules whose violation may not have done harm yet: votes and acknowledgements are sent only once
    /// durable.
    pub strict: bool,
    /// Treat states that differ only in their node ids as equal.
    pub symmetry: bool,
    /// The rule to break; needs the feature `mutants`.
    pub mutant: Mutant,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            nodes: 3,
            terms: 2,
            entries: 1,
            crashes: 0,
            messages: 1,
            duplicates: 0,
            lagging: 1,
            streams: 1,
            states: 100_000_000,
            strict: true,
            symmetry: true,
            mutant: Mutant::None,
        }
    }
}

impl Bounds {
    /// Bounds that together cover elections, replication, slow disks, crashes, and delayed and duplicated messages.
    /// Each is small enough to exhaust in a minute.
    pub fn scopes() -> Vec<Self> {
        let base = Self::default;
        vec![
            Self { crashes: 1, ..base() },
            Self { crashes: 1, duplicates: 1, lagging: 0, ..base() },
            Self { terms: 1, entries: 2, crashes: 1, ..base() },
            Self { entries: 2, lagging: 0, ..base() },
            Self { entries: 0, messages: 2, lagging: 0, ..base() },
        ]
    }

    /// Bounds for one leadership transfer. The first covers catching up under writes, and the second the target's election.
    pub fn transfer_scopes() -> Vec<Self> {
        vec![Self { terms: 1, lagging: 0, ..Self::default() }, Self { entries: 0, lagging: 0, ..Self::default() }]
    }

    /// Bounds for one node that returns from a copy. Its leader needs two more streams: one to forget its progress, and one to
    /// find where the logs match.
    pub fn copy_scopes() -> Vec<Self> {
        vec![Self { entries: 0, lagging: 0, streams: 2, ..Self::default() }]
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, terms, entries, crashes, messages, duplicates, lagging, streams, .. } = self;
        write!(
            f,
            "{nodes} nodes, {terms} terms, {entries} entries, {crashes} crashes, {messages} messages in flight, {duplicates} \
             duplicates, {lagging} disks that lag, {streams} more streams"
        )
    }
}

/// The progress of a search.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Distinct states.
    pub states: usize,
    /// Transitions, including those that leave the state unchanged.
    pub steps: u64,
    /// The number of steps from the initial state to the states that are being explored.
    pub depth: usize,
    /// Distinct states of a single node.
    pub replicas: usize,
    /// Distinct messages.
    pub messages: usize,
}

/// What a search found.
#[derive(Debug)]
#[non_exhaustive]
pub struct Outcome {
    /// The final progress.
    pub progress: Progress,
    /// Whether every state within the bounds was explored.
    pub is_exhausted: bool,
    /// The shortest path to a state that violates a law.
    pub counterexample: Option<Counterexample>,
}

/// A shortest path to a state that violates a law.
#[derive(Debug)]
#[non_exhaustive]
pub struct Counterexample {
    /// The law.
    pub property: String,
    /// How it is broken.
    pub detail: String,
    /// The steps, one line each.
    pub steps: Vec<String>,
    /// The nodes before the last step, one line each.
    pub nodes: Vec<String>,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, step) in self.steps.iter().enumerate() {
            writeln!(f, "{:>4}  {step}", number + 1)?;
        }
        for node in &self.nodes {
            writeln!(f, "      {node}")?;
        }
        write!(f, "{}: {}", self.property, self.detail)
    }
}

/// The time on every node's clock. It never advances, because the search chooses when timers fire.
const NOW: Duration = Duration::ZERO;
