//! `--accidents`: operating accidents, alone and in pairs, each in a small cluster of its own.
//!
//! `catalog` lists the accidents, `plan` combines them into trials, and `findings` states the rules. Each trial runs with automatic
//! repair off and then on. `limits` lists the trials that cannot satisfy a rule.

mod alone;
mod backup;
mod catalog;
mod checks;
mod clients;
mod copies;
mod findings;
mod housekeeping;
mod ledger;
pub(crate) mod life;
mod limits;
mod local_snapshots;
mod long_view;
mod machine;
mod plan;
mod rig;
mod scripts;
mod setup;
mod site;
mod staggered;
mod summary;
mod trial;

use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use crate::tmpfs;
use plan::Trial;
use rig::Rig;
use summary::Summary;
use trial::Run;

#[derive(Args)]
#[command(next_help_heading = "Accidents")]
pub(crate) struct Options {
    /// Causes operating accidents in small clusters. TRIALS are `all`, `singles`, `pairs`, `sample`, or names from --list. Requires
    /// Linux and cc
    #[arg(long, value_name = "TRIALS", num_args = 0..=1, value_delimiter = ',', default_missing_value = "all", group = "trials",
        conflicts_with_all = [
            "upgrade_from", "etcd", "app", "secure", "degraded", "memory_mib", "sabotage", "damage", "only", "faults",
            "operations", "minutes", "nodes", "keep_members", "seed", "pause_ms",
        ])]
    accidents: Vec<String>,
    /// Runs only the trials whose names contain this text
    #[arg(long, value_name = "TEXT", requires = "accidents")]
    matching: Option<String>,
    /// Runs one of N equal parts of the trials
    #[arg(long, value_name = "K/N", default_value = "1/1", value_parser = shard, requires = "accidents")]
    shard: (usize, usize),
    /// Selects a quarter of the pairs, rotates the layouts, and uses the engines in turn; four consecutive rounds cover all pairs
    #[arg(long, value_name = "N", requires = "accidents")]
    round: Option<u16>,
    /// The values of `repair.automatic`; only `both` compares the outcomes
    #[arg(long, value_enum, default_value = "both", requires = "accidents")]
    repair: Repair,
    /// How long a trial waits for something that must happen
    #[arg(long, value_name = "SECONDS", default_value_t = 60, requires = "accidents")]
    guard: u64,
    /// Prints the trials and the table of limits, and runs nothing
    #[arg(long, requires = "accidents")]
    list: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Repair {
    Off,
    On,
    Both,
}

/// The flags that `--accidents` shares with the other modes.
pub(crate) struct Common<'a> {
    pub(crate) program: &'a Path,
    /// Whether `--program` was given.
    pub(crate) names_program: bool,
    /// Each trial runs on each of them, or with `--round` on one.
    pub(crate) engines: &'a [String],
    pub(crate) parallel: NonZeroUsize,
    pub(crate) json: bool,
    pub(crate) backup: bool,
}

fn shard(text: &str) -> Result<(usize, usize), String> {
    let parsed = text.split_once('/').and_then(|(part, parts)| Some((part.parse().ok()?, parts.parse().ok()?)));
    parsed.filter(|(part, parts)| (1..=*parts).contains(part)).ok_or_else(|| "expected K/N, such as 2/4".to_owned())
}

impl Options {
    pub(crate) fn are_selected(&self) -> bool {
        !self.accidents.is_empty()
    }

    /// Returns whether all trials have passed. Blocks the calling thread, which must belong to a multi-threaded runtime.
    pub(crate) fn run(&self, common: &Common) -> io::Result<bool> {
        let mut trials = self.trials(common.engines).map_err(io::Error::other)?;
        if self.list {
            trials.iter().for_each(|trial| println!("{trial}"));
            for limit in limits::LIMITS {
                eprintln!("limit: {}\n    reason: {}\n    outcome: {}", limit.name, limit.reason, limit.outcome);
            }
            return Ok(true);
        }
        let (started, mut summary) = (Instant::now(), Summary::default());
        let needs_tmpfs = |trial: &Trial| trial.any(|accident| accident.needs_tmpfs);
        if trials.iter().any(needs_tmpfs)
            && let Err(error) = tmpfs::enter_namespace()
        {
            summary.why_skipped = Some(format!("the accident `full` requires a mount namespace: {error}"));
            summary.skipped =
                trials.extract_if(.., |trial| needs_tmpfs(trial)).map(|trial| trial.to_string()).collect();
        }
        let directory = tempfile::Builder::new().prefix("d-engine-accidents-").tempdir()?;
        let rig = Rig::new(common.program, directory.path(), Duration::from_secs(self.guard), common.backup)?;
        summary.runs = self.run_all(&rig, trials, common);
        summary.seconds = started.elapsed().as_secs();
        if common.json {
            println!("{}", summary.json())
        } else {
            print!("{}", summary.text())
        }
        if summary.failed() > 0 {
            eprintln!(
                "error: {} runs failed; their logs and files are in {}",
                summary.failed(),
                directory.keep().display()
            );
        }
        Ok(summary.failed() == 0)
    }

    fn trials(&self, engines: &[String]) -> Result<Vec<Trial>, String> {
        let (mut trials, round) = (Vec::new(), self.round.map(usize::from));
        for name in &self.accidents {
            trials.extend(match name.as_str() {
                "all" => [plan::singles(round), plan::pairs(round)].concat(),
                "singles" => plan::singles(round),
                "pairs" => plan::pairs(round),
                "sample" => plan::sample(),
                name => vec![name.parse()?],
            });
        }
        if let Some(round) = round {
            plan::rotate_engines(&mut trials, engines, round);
        }
        let mut seen = std::collections::BTreeSet::new();
        trials.retain(|trial| {
            let name = trial.to_string();
            self.matching.as_ref().is_none_or(|text| name.contains(text)) && seen.insert(name)
        });
        if round.is_none() && !engines.is_empty() {
            let on = |engine: &String| {
                trials.iter().map(|trial| Trial { engine: Some(engine.clone()), ..trial.clone() }).collect::<Vec<_>>()
            };
            trials = engines.iter().flat_map(on).collect();
        }
        let (part, parts) = self.shard;
        let trials: Vec<_> = trials.into_iter().skip(part - 1).step_by(parts).collect();
        if trials.is_empty() { Err("these flags select no trial".to_owned()) } else { Ok(trials) }
    }

    fn run_all(&self, rig: &Rig, trials: Vec<Trial>, common: &Common) -> Vec<Run> {
        let (queue, (sender, runs)) = (&Mutex::new(trials.into_iter()), mpsc::channel());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        std::thread::scope(|scope| {
            for sender in vec![sender; common.parallel.get()] {
                scope.spawn(move || {
                    let _runtime = rig.runtime.enter();
                    while let Some(trial) = next() {
                        let off = (self.repair != Repair::On).then(|| trial::run(rig, &trial, false, None));
                        let without_repair = off.as_ref().and_then(|run| run.outcome);
                        if let Some(run) = off {
                            let _ = sender.send(run);
                        }
                        if self.repair != Repair::Off {
                            let _ = sender.send(trial::run(rig, &trial, true, without_repair));
                        }
                    }
                });
            }
            runs.iter().inspect(|run| eprintln!("{}", summary::progress(run, &again(run, common)))).collect()
        })
    }
}

/// The command that repeats a run, and the one with which it is compared.
fn again(run: &Run, common: &Common) -> String {
    let is_compared = run.violations.iter().any(|violation| violation.rule == findings::Rule::Repair);
    let repair = if is_compared { String::new() } else { format!(" --repair {}", run.repair) };
    let engine = run.engine.as_ref().map(|engine| format!(" --engine {engine}")).unwrap_or_default();
    let program = if common.names_program { format!(" --program {}", common.program.display()) } else { String::new() };
    let backup = if common.backup { " --backup" } else { "" };
    format!("cargo xtask chaos --accidents {}{backup}{repair}{engine}{program}", run.trial)
}
