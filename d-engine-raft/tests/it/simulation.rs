//! Runs simulator seeds: no law is violated, and mutants are detected.
//!
//! The default is 100 seeds. `D_ENGINE_SEEDS=1000` runs more, and from that count on also checks that the seeds exercise every kind
//! of fault. `D_ENGINE_SEED=7` runs a single seed.

#![allow(clippy::print_stdout, reason = "tests")]

use d_engine_raft::Mutant;
use d_engine_raft::simulator::{
    Disturbance, FAULTS, Fault, Millis, Options, Report, Simulation, Violation, replay, run_seeds, shrink,
};

const DEFAULT_SEEDS: u64 = 100;
/// Enough seeds for rare faults to occur, and for a deliberately broken rule to be found.
const SEEDS: u64 = 1_000;
const THREADS: usize = 2;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap_or_else(|_| panic!("{name}={value} is not a number")))
}

/// Runs `factor` times the configured number of seeds.
fn run(options: &Options, factor: u64) -> Report {
    let (first, count) = match number("D_ENGINE_SEED") {
        Some(seed) => (seed, 1),
        None => (0, factor * number("D_ENGINE_SEEDS").unwrap_or(DEFAULT_SEEDS)),
    };
    run_seeds(first, count, THREADS, options, |_| true)
}

fn demand_none(options: &Options, report: &Report) {
    for (number, violation) in report.violations.iter().enumerate() {
        match shrink(violation, options).filter(|_| number == 0) {
            Some(small) => println!("{}\nreplay: {}", small.violation, replay(violation.seed, &small.options)),
            None => println!("{violation}\nreplay: {}", replay(violation.seed, options)),
        }
    }
    let seeds: Vec<_> = report.violations.iter().map(|violation| violation.seed).collect();
    assert!(report.violations.is_empty(), "laws were broken by seeds {seeds:?}");
}

#[test]
fn no_violation_under_random_faults() {
    let options = Options::default();
    let report = run(&options, 1);
    demand_none(&options, &report);
    let total = &report.total;
    println!(
        "{} seeds, {} steps, {:.1} h, {}",
        report.seeds,
        total.steps,
        total.time.as_secs_f64() / 3600.0,
        total.faults
    );
    let repairs = [total.damage_purges, total.repaired, total.rejoined, total.copies];
    println!("purges of damage, repairs from a peer, rejoins, returns from a copy: {repairs:?}");
    if report.seeds >= DEFAULT_SEEDS {
        assert!(repairs.iter().all(|count| *count > report.seeds / 100), "too few repairs: {repairs:?}");
    }
    if report.seeds >= SEEDS {
        assert!(total.elections > 2 * SEEDS, "only {} elections: the seeds are too quiet", total.elections);
        assert!(total.acknowledged > 100 * SEEDS && total.reads > 50 * SEEDS, "clients were not served: {total:?}");
        assert!(total.changes > 4 * SEEDS && total.transfers > SEEDS, "memberships hardly changed: {total:?}");
        assert!(total.snapshots > 10 * SEEDS && total.installed > SEEDS, "snapshots were hardly needed: {total:?}");
        for fault in FAULTS {
            assert!(total.faults.count(fault) > 20, "{} happened too rarely to be tested", fault.name());
        }
    }
}

#[test]
fn no_violation_while_clusters_form() {
    let options = Options { steps: 250, ..Options::default() };
    demand_none(&options, &run(&options, 2));
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let hash = |seed| Simulation::new(seed, Options::default()).run().unwrap().trace_hash;
    for seed in 0..20 {
        assert_eq!(hash(seed), hash(seed), "seed {seed}");
    }
    assert_ne!(hash(1), hash(2));
}

/// A change to the core or the simulator may alter the traces. The machine, the build profile and the clock must not.
#[test]
fn every_machine_gives_the_same_traces() {
    let hashes = |options: &Options| -> Vec<_> {
        (0..6).map(|seed| Simulation::new(seed, options.clone()).run().unwrap().trace_hash).collect()
    };
    let short = Options { steps: 2_000, ..Options::default() };
    let calm = Options { fault_permille: 0, ..short.clone() };
    assert_eq!(
        (hashes(&short), hashes(&calm)),
        (TRACES.to_vec(), CALM_TRACES.to_vec()),
        "if runs were meant to change, commit the ones on the left"
    );
}

const TRACES: [u64; 6] = [
    2253516103017686885,
    15423425672654824025,
    12707988483782379071,
    7309202367963454390,
    7298228458720690456,
    16543778550128801384,
];
const CALM_TRACES: [u64; 6] = [
    1897231179363116616,
    4165788186003867310,
    9734714170100274818,
    11905145559482470037,
    2671080487776130560,
    12636793921124274198,
];

fn first_violation(options: &Options) -> Violation {
    let report = run_seeds(0, SEEDS, 1, options, |report| report.violations.is_empty());
    report.violations.first().expect("the broken rule is noticed").clone()
}

#[test]
fn a_failing_seed_shrinks_to_few_disturbances_that_break_the_same_law() {
    let (mut before, mut after) = (0, 0);
    for mutant in [Mutant::VoteWithoutLogCheck, Mutant::CommitBeyondMessageEnd, Mutant::ReadBeforeNoop] {
        let options = Options { mutant, strict: false, ..Options::default() };
        let found = first_violation(&options);
        let small = shrink(&found, &options).expect("the seed fails again");
        println!("{mutant:?}: {} of {} disturbances, {} runs", small.after, small.before, small.runs);
        assert_eq!(small.violation.property, found.property);
        assert!(small.after < small.before, "{mutant:?} does not shrink");
        (before, after) = (before + small.before, after + small.after);
        let again = Simulation::new(found.seed, small.options.clone()).run().unwrap_err();
        assert_eq!((again.step, &again.detail), (small.violation.step, &small.violation.detail));
    }
    assert!(after * 10 <= before, "{after} of {before} are left");
}

#[test]
fn the_replay_command_says_everything_that_differs() {
    let options = Options { mutant: Mutant::VoteWithoutLogCheck, strict: false, ..Options::default() };
    let found = first_violation(&options);
    let small = shrink(&found, &options).unwrap();
    let command = replay(found.seed, &small.options);
    let value = |flag: &str| {
        let words: Vec<_> = command.split(' ').collect();
        words.iter().position(|word| *word == flag).map(|at| words[at + 1])
    };
    assert!(command.starts_with("cargo xtask simulate --seed") && command.contains("--lenient"), "{command}");
    assert_eq!(value("--mutant"), Some("VoteWithoutLogCheck"));
    let until = std::time::Duration::from_micros(value("--until").unwrap().parse::<Millis>().unwrap().0);
    let only = std::sync::Arc::new(value("--only").unwrap().parse().unwrap());
    let nodes = value("--nodes").map(|nodes| nodes.parse().unwrap());
    let parsed = Options { nodes, until: Some(until), only: Some(only), ..options };
    let again = Simulation::new(found.seed, parsed).run().unwrap_err();
    assert_eq!((again.step, &again.detail), (small.violation.step, &small.violation.detail));
}

#[test]
fn what_a_run_leaves_out_does_not_happen() {
    let options =
        Options { without: vec![Fault::Crash.into(), Fault::Wipe.into(), Disturbance::Operator], ..Options::default() };
    let report = run_seeds(0, 20, THREADS, &options, |_| true);
    demand_none(&options, &report);
    assert_eq!((report.total.faults.count(Fault::Crash), report.total.changes), (0, 0));
    assert!(report.total.faults.count(Fault::Pause) > 0);
}

/// The first seed that detects the mutant.
fn first_find(mutant: Mutant, strict: bool) -> Option<(u64, String)> {
    let options = Options { mutant, strict, ..Options::default() };
    let report = run_seeds(0, SEEDS, THREADS, &options, |report| report.violations.is_empty());
    report.violations.first().map(|violation| (violation.seed, format!("{}: {}", violation.property, violation.detail)))
}

#[test]
fn vote_reply_before_hard_state_is_saved_is_found() {
    let (seed, what) = first_find(Mutant::VoteReplyBeforePersist, true).expect("not found within 1000 seeds");
    println!("found by seed {seed}: {what}");
}

/// Mutants that need more seeds or a scripted scenario. To see them all, run
/// `cargo run --release -p d-engine-raft --example mutants --features mutants`.
const RARE: &[Mutant] = &[
    Mutant::CommitOldTermByCounting,
    Mutant::VoteReplyBeforePersist,
    Mutant::ReleaseHeldAcrossTerms,
    Mutant::LeaveJointBeforeCommitted,
    Mutant::ChangeBeforeOwnTermCommit,
    Mutant::InstallBeforeHardState,
    Mutant::ProgressSurvivesReplacement,
    Mutant::RemovedNeverCampaigns,
    Mutant::LeaseFromConfirmation,
    Mutant::LeaseSurvivesTransfer,
    Mutant::NoStickiness,
    Mutant::VoteAtStartInsideLease,
    Mutant::TermAndVoteSavedApart,
    Mutant::AcceptStaleTerm,
    Mutant::VoteForgottenAtStart,
    Mutant::NoCheckQuorum,
    Mutant::TransferTakesProposals,
    Mutant::OldSessionsCount,
    Mutant::ForeignNonceCounts,
    Mutant::EchoConfirmsLaterRounds,
    Mutant::RequestConfirmsWithoutQuorum,
    Mutant::LearnerPromotedEmpty,
    Mutant::EmptyMemberNeverVotes,
    Mutant::ColdReadCutsMessages,
    Mutant::FormationForgetsLeader,
    Mutant::OwnTimeoutProtectsLease,
    Mutant::SilentWhileLogIsRead,
    Mutant::RemovedLeaderForgetsWrites,
    Mutant::PurgedFormationIsForgotten,
    Mutant::OneTermPerRoundTrip,
    Mutant::TimeoutsWithoutSpread,
    Mutant::HandOverToEqualDisk,
    Mutant::OutpacedLeaderStays,
    Mutant::LateWritesDoNotAddUp,
    Mutant::StalledLeaderWaitsForCommit,
    Mutant::ElectionIgnoresDiskTime,
    Mutant::ElectionsWithoutBackoff,
    Mutant::RequestsIgnoreDiskTime,
    Mutant::PartialMessageIsSilence,
    Mutant::PartialMessageConfirmsReads,
    Mutant::DamagedTailIsTorn,
    Mutant::ContactEndsDoubt,
    Mutant::AnyReportsEndDoubt,
    Mutant::CopyIsTrusted,
    Mutant::CopyKnowsItsTerm,
    Mutant::CopyTrustsAnyLeader,
    Mutant::FullLeaderHandsOverWithoutQuorum,
    Mutant::LineageIsIgnored,
];

#[test]
fn breaches_do_harm_within_200_seeds() {
    let mut missed = Vec::new();
    for mutant in Mutant::ALL.iter().filter(|mutant| !RARE.contains(mutant)) {
        let options = Options { mutant: *mutant, strict: false, ..Options::default() };
        let report = run_seeds(0, 200, THREADS, &options, |report| report.violations.is_empty());
        match report.violations.first() {
            Some(found) => println!("{mutant:?}: seed {}: {}: {}", found.seed, found.property, found.detail),
            None => missed.push(mutant),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
