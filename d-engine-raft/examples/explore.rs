//! Explores every state that a small cluster can reach. `explore --help` lists the flags.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod common;

use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use common::{number, positive, processors};
use d_engine_raft::Mutant;
use d_engine_raft::explorer::{
    Bounds, MAX_MESSAGES, MAX_NODES, Outcome, Progress, explore_with_copy, explore_with_transfers,
};

const HELP: &str =
    "Looks at every state that a small cluster can reach within bounds, breadth first, over the real core.
Without bounds: several scopes, one after the other. Exit code 0: every law held and every scope was exhausted;
1: a law broke, or a scope was not exhausted; 2: wrong arguments.

  --nodes N        voters (3)
  --terms N        terms in which somebody may campaign (2)
  --entries N      commands of clients (1); each leader's no-op comes on top
  --crashes N      crashes with a restart (0)
  --messages N     messages in flight; what is sent beyond takes the place of one, which is lost (1)
  --duplicates N   messages that arrive twice (0)
  --lagging N      disks that lag at once; the others complete a write before anything else happens (1)
  --streams N      further replication streams of one leader (1)
  --transfers N    requests to transfer leadership (0)
  --copy           one node returns from an older copy of its disk; not with --transfers
  --states N       give up after N states (100_000_000)
  --lenient        demand only what does harm
  --no-symmetry    tell states apart that differ by the numbering of the nodes only
  --mutant NAME    break this rule
  --threads N      scopes that are searched at once (one for each processor)
";

/// The time between progress lines for one scope.
const SAID: Duration = Duration::from_secs(5);

struct Scope {
    bounds: Bounds,
    transfers: u8,
    has_copy: bool,
}

fn main() -> ExitCode {
    let given: Vec<String> = std::env::args().skip(1).collect();
    if given.iter().any(|flag| flag == "--help" || flag == "-h") {
        print!("{HELP}");
        return ExitCode::SUCCESS;
    }
    let (scopes, threads) = match parse(given) {
        Ok(parsed) => parsed,
        Err(why) => {
            eprintln!("error: {why}\nexplore --help lists the flags");
            return ExitCode::from(2);
        }
    };
    // A panic in a node is reported as a violation.
    std::panic::set_hook(Box::new(|_| {}));
    let began = Instant::now();
    let (waiting, outcomes) = (Mutex::new(scopes.iter()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..threads.min(scopes.len()) {
            scope.spawn(|| {
                loop {
                    let Some(next) = waiting.lock().ok().and_then(|mut waiting| waiting.next()) else { return };
                    let outcome = search(next);
                    if let Ok(mut outcomes) = outcomes.lock() {
                        outcomes.extend(outcome);
                    }
                }
            });
        }
    });
    let outcomes = outcomes.into_inner().unwrap_or_default();
    let exhausted = outcomes.iter().filter(|outcome| outcome.is_exhausted).count();
    let violations = outcomes.iter().filter(|outcome| outcome.counterexample.is_some()).count();
    let states: usize = outcomes.iter().map(|outcome| outcome.progress.states).sum();
    println!(
        "{exhausted} of {} scopes exhausted, {states} states in {:.0} s, {violations} violations",
        scopes.len(),
        began.elapsed().as_secs_f64()
    );
    if exhausted == scopes.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns `None`, after printing the reason, if the bounds are invalid.
fn search(Scope { bounds, transfers, has_copy }: &Scope) -> Option<Outcome> {
    let name = if *has_copy { format!("{bounds}, 1 copy") } else { format!("{bounds}, {transfers} transfers") };
    let (began, mut said) = (Instant::now(), Instant::now());
    let rate = |states: usize| states as f64 / began.elapsed().as_secs_f64().max(0.001) / 1000.0;
    let watch = |progress: &Progress| {
        if said.elapsed() >= SAID {
            said = Instant::now();
            let (states, depth) = (progress.states, progress.depth);
            println!("{states:>10} states, depth {depth}, {:.0} thousand states/s: {name}", rate(states));
        }
    };
    let outcome =
        if *has_copy { explore_with_copy(bounds, watch) } else { explore_with_transfers(bounds, *transfers, watch) };
    let outcome = outcome.inspect_err(|why| eprintln!("error: {why}")).ok()?;
    if let Some(counterexample) = &outcome.counterexample {
        println!("\n{counterexample}\n");
    }
    let end = match (&outcome.counterexample, outcome.is_exhausted) {
        (Some(_), _) => "BROKEN",
        (None, true) => "exhausted",
        (None, false) => "NOT EXHAUSTED",
    };
    let progress = outcome.progress;
    println!(
        "{end}: {name}\n{:>10} states, {} steps, depth {}; {} states of a node, {} messages; {:.1} s, {:.0} thousand states/s",
        progress.states,
        progress.steps,
        progress.depth,
        progress.replicas,
        progress.messages,
        began.elapsed().as_secs_f64(),
        rate(progress.states)
    );
    Some(outcome)
}

/// The scopes, and how many to search at once.
fn parse(given: Vec<String>) -> Result<(Vec<Scope>, usize), String> {
    let mut scope = Scope { bounds: Bounds::default(), transfers: 0, has_copy: false };
    let mut is_bounded = false;
    let mut threads = processors();
    let mut common = Bounds::default();
    let mut given = given.into_iter();
    while let Some(flag) = given.next() {
        match flag.as_str() {
            "--lenient" => common.strict = false,
            "--copy" => scope.has_copy = true,
            "--no-symmetry" => common.symmetry = false,
            _ if !VALUED.contains(&flag.as_str()) => return Err(format!("there is no flag {flag}")),
            _ => {
                let value = given.next().ok_or(format!("{flag} needs a value"))?;
                match flag.as_str() {
                    "--mutant" => common.mutant = mutant(&value)?,
                    "--threads" => threads = positive(&flag, &value)?.min(1024) as usize,
                    "--states" => common.states = positive(&flag, &value)?.min(u64::from(u32::MAX)) as usize,
                    _ => {
                        is_bounded = true;
                        bound(&mut scope, &flag, &value)?;
                    }
                }
            }
        }
    }
    if scope.has_copy && scope.transfers > 0 {
        return Err("--copy cannot be combined with --transfers".to_owned());
    }
    let plain = Bounds::scopes().into_iter().map(|bounds| Scope { bounds, transfers: 0, has_copy: false });
    let transferring =
        Bounds::transfer_scopes().into_iter().map(|bounds| Scope { bounds, transfers: 1, has_copy: false });
    let restoring = Bounds::copy_scopes().into_iter().map(|bounds| Scope { bounds, transfers: 0, has_copy: true });
    let mut scopes =
        if is_bounded || scope.has_copy { vec![scope] } else { plain.chain(transferring).chain(restoring).collect() };
    let Bounds { states, strict, symmetry, mutant, .. } = common;
    for Scope { bounds, .. } in &mut scopes {
        *bounds = Bounds { states, strict, symmetry, mutant, ..*bounds };
    }
    Ok((scopes, threads))
}

/// Flags that take a value.
const VALUED: [&str; 12] = [
    "--nodes",
    "--terms",
    "--entries",
    "--crashes",
    "--messages",
    "--duplicates",
    "--lagging",
    "--streams",
    "--transfers",
    "--states",
    "--mutant",
    "--threads",
];

fn bound(Scope { bounds, transfers, .. }: &mut Scope, flag: &str, value: &str) -> Result<(), String> {
    let small = |most: u64| match number(flag, value)? {
        number if number <= most => Ok(number),
        _ => Err(format!("{flag} goes up to {most}")),
    };
    match flag {
        "--nodes" => bounds.nodes = small(MAX_NODES)?.max(1),
        "--terms" => bounds.terms = small(100)?,
        "--entries" => bounds.entries = small(100)? as u8,
        "--crashes" => bounds.crashes = small(100)? as u8,
        "--messages" => bounds.messages = small(MAX_MESSAGES as u64)?.max(1) as usize,
        "--duplicates" => bounds.duplicates = small(100)? as u8,
        "--lagging" => bounds.lagging = small(MAX_NODES)? as usize,
        "--transfers" => *transfers = small(100)? as u8,
        _ => bounds.streams = small(1_000)?,
    }
    Ok(())
}

fn mutant(name: &str) -> Result<Mutant, String> {
    if cfg!(not(feature = "mutants")) {
        return Err("--mutant needs a build with the feature mutants".to_owned());
    }
    let found = Mutant::ALL.iter().find(|mutant| format!("{mutant:?}") == name);
    found.copied().ok_or_else(|| format!("no rule is called {name}; there are {:?}", Mutant::ALL))
}
