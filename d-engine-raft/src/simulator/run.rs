//! Runs of whole seeds, and what they report.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::FaultCounts;
use super::mask::{Disturbance, Kept, Occurrence};
use super::world::World;
use crate::Mutant;

/// The options of a run. The seed determines everything else.
#[derive(Debug, Clone)]
pub struct Options {
    /// Number of nodes; `None`: 1, 3 or 5, mostly 3 and 5.
    pub nodes: Option<u64>,
    /// The number of steps with faults, not counting the steps that the cluster then needs to settle.
    pub steps: u64,
    /// Whether seeds may change the membership, replace nodes and take snapshots.
    pub changes: bool,
    /// Always enable leases, even in worlds without faults.
    pub lease: bool,
    /// How often faults happen, in thousandths of what the seed draws; 0: none.
    pub fault_permille: u32,
    /// Leave these kinds of disturbances out.
    pub without: Vec<Disturbance>,
    /// Leave out every disturbance but these.
    pub only: Option<Arc<Kept>>,
    /// Faults stop at this virtual time, whatever [`Options::steps`] says.
    pub until: Option<Duration>,
    /// Also check rules whose violation may not have done harm yet: replies are sent only once what they confirm is
    /// durable, and leaders commit only by entries of their own term.
    pub strict: bool,
    /// Lines of the trace that a violation carries.
    pub trace_lines: usize,
    /// Print every line to standard error as it happens.
    pub echo: bool,
    /// The rule to break; needs the feature `mutants`.
    pub mutant: Mutant,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: None,
            steps: 10_000,
            changes: true,
            lease: false,
            fault_permille: 1_000,
            without: Vec::new(),
            only: None,
            until: None,
            strict: true,
            trace_lines: 200,
            echo: false,
            mutant: Mutant::None,
        }
    }
}

impl Options {
    /// Whether a run with these options keeps a disturbance.
    pub(super) fn keeps(&self, occurrence: Occurrence) -> bool {
        self.only.as_ref().is_none_or(|only| only.0.contains(&occurrence)) && !self.without.contains(&occurrence.kind)
    }
}

/// Statistics of a run that found no violation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// Steps taken.
    pub steps: u64,
    /// Virtual time that passed.
    pub time: Duration,
    /// Virtual time from the end of the faults until everything had settled and served again.
    pub settled_after: Duration,
    /// Faults by kind.
    pub faults: FaultCounts,
    /// Terms that had a leader.
    pub elections: u64,
    /// Entries committed.
    pub committed: u64,
    /// Proposals acknowledged.
    pub acknowledged: u64,
    /// Reads answered.
    pub reads: u64,
    /// Membership changes completed.
    pub changes: u64,
    /// Leadership transfers completed.
    pub transfers: u64,
    /// Snapshots made.
    pub snapshots: u64,
    /// Snapshots installed from a leader.
    pub installed: u64,
    /// Purges of damaged entries by running nodes.
    pub damage_purges: u64,
    /// Repairs from a peer's snapshot.
    pub repaired: u64,
    /// Nodes that became voters again as a new incarnation.
    pub rejoined: u64,
    /// Nodes that returned from a copy of their disk.
    pub copies: u64,
    /// Hash over the whole trace: equal for equal seeds and options.
    pub trace_hash: u64,
}

/// A violated law, with everything needed to reproduce it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The seed.
    pub seed: u64,
    /// The step.
    pub step: u64,
    /// Virtual time.
    pub time: Duration,
    /// The virtual time at which the faults stopped, or that of the violation if they had not.
    pub faults_until: Duration,
    /// The law.
    pub property: String,
    /// How it was broken.
    pub detail: String,
    /// What led to it, as far as the trace was kept.
    pub trace: Vec<String>,
    /// The state of each node, one line each.
    pub nodes: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in self.trace.iter().chain(&self.nodes) {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "{}: {}", self.property, self.detail)?;
        write!(f, "seed {}, step {}, {:.3} s of virtual time", self.seed, self.step, self.time.as_secs_f64())
    }
}

impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n{self}")
    }
}

impl std::error::Error for Violation {}

/// One seed's run.
#[derive(Debug, Clone)]
pub struct Simulation {
    seed: u64,
    options: Options,
}

impl Simulation {
    /// The run of `seed`.
    pub fn new(seed: u64, options: Options) -> Self {
        Self { seed, options }
    }

    /// Injects faults and requests for [`Options::steps`]. Then the faults stop, and the cluster must converge and
    /// serve.
    ///
    /// # Errors
    /// The first violated law. A panic in a node counts as a violation.
    pub fn run(self) -> Result<Summary, Box<Violation>> {
        attempt(self.seed, &self.options, true).result
    }
}

/// The result of a run, with details that are available even if it fails.
pub(super) struct Attempt {
    pub(super) result: Result<Summary, Box<Violation>>,
    /// Every disturbance, kept or left out.
    pub(super) occurred: Vec<Occurrence>,
    pub(super) steps: u64,
}

/// Runs a seed. If `settles` is set, the run continues after the faults until the cluster has settled.
pub(super) fn attempt(seed: u64, options: &Options, settles: bool) -> Attempt {
    let mut world = World::new(seed, options.clone());
    let steps = options.steps;
    let result = match catch_unwind(AssertUnwindSafe(|| world.run(steps, settles))) {
        Ok(result) => result,
        Err(panic) => Err(world.panicked(panic.as_ref())),
    };
    Attempt { result, steps: world.steps, occurred: world.occurred }
}

/// The results of many seeds.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Report {
    /// Seeds run.
    pub seeds: u64,
    /// Totals over the seeds without a violation, including `trace_hash`. `settled_after` is the maximum.
    pub total: Summary,
    /// The seed that took longest to settle.
    pub slowest_seed: u64,
    /// Every violation, ordered by seed.
    pub violations: Vec<Violation>,
}

impl Report {
    fn add(&mut self, seed: u64, result: Result<Summary, Box<Violation>>) {
        self.seeds += 1;
        match result {
            Ok(summary) => {
                self.total.steps += summary.steps;
                self.total.time += summary.time;
                if summary.settled_after > self.total.settled_after {
                    self.total.settled_after = summary.settled_after;
                    self.slowest_seed = seed;
                }
                self.total.faults += summary.faults;
                self.total.elections += summary.elections;
                self.total.committed += summary.committed;
                self.total.acknowledged += summary.acknowledged;
                self.total.reads += summary.reads;
                self.total.changes += summary.changes;
                self.total.transfers += summary.transfers;
                self.total.snapshots += summary.snapshots;
                self.total.installed += summary.installed;
                self.total.damage_purges += summary.damage_purges;
                self.total.repaired += summary.repaired;
                self.total.rejoined += summary.rejoined;
                self.total.copies += summary.copies;
                self.total.trace_hash = self.total.trace_hash.wrapping_add(summary.trace_hash);
            }
            Err(violation) => self.violations.push(*violation),
        }
    }
}

/// Violations after which a run of many seeds ends early.
const ENOUGH_VIOLATIONS: usize = 10;

/// Runs seeds `first..first + count` on `threads` threads, and calls `progress` with the report after each seed. Stops
/// early after ten violations, or when `progress` returns false.
pub fn run_seeds(
    first: u64,
    count: u64,
    threads: usize,
    options: &Options,
    progress: impl Fn(&Report) -> bool + Sync,
) -> Report {
    let next = AtomicU64::new(0);
    let report = Mutex::new(Report::default());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        break;
                    }
                    let seed = first.wrapping_add(number);
                    let result = Simulation::new(seed, options.clone()).run();
                    let mut report = report.lock().expect("no thread panics while it holds the report");
                    report.add(seed, result);
                    if !progress(&report) || report.violations.len() >= ENOUGH_VIOLATIONS {
                        next.store(count, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let mut report = report.into_inner().expect("no thread panics while it holds the report");
    report.violations.sort_by_key(|violation| violation.seed);
    report
}
