//! Measures several systems in alternating rounds, so that noise on the machine affects them all. The other systems are
//! stopped (SIGSTOP) meanwhile. Ratios are computed within each round.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use cluster_bench::{Work, name};
use d_engine_harness::load::{Figures, Load, Round, Spread};

use crate::Result;
use crate::cluster::Data;
use crate::subject::{BY_UNARY_CALLS, UNARY_ALONE};
use crate::system::System;

/// How long and how often to measure.
#[derive(Debug, Clone, clap::Args)]
pub struct Rounds {
    /// Numbers of callers, measured one after the other
    #[arg(long, value_delimiter = ',', default_values_t = [1, 10, 100, 1000])]
    pub clients: Vec<usize>,
    /// Seconds of each round
    #[arg(long, default_value_t = 1.0, value_parser = seconds)]
    seconds: f64,
    /// Rounds of each measurement in a run
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Runs, each with newly started systems; figures are the medians of the runs
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

fn seconds(text: &str) -> std::result::Result<f64, String> {
    let seconds = text.parse().map_err(|_| "must be a number of seconds".to_owned())?;
    if (0.05..=60.0).contains(&seconds) { Ok(seconds) } else { Err("must be between 0.05 and 60".to_owned()) }
}

/// Measures these kinds of calls, each with these numbers of callers, on all systems that can be started.
pub fn measure(systems: &[&str], dir: &Path, data: Data, works: &[(Work, Vec<usize>)], rounds: &Rounds) -> Result<()> {
    let mut found = Found::default();
    for run in 1..=rounds.runs {
        eprintln!("run {run} of {}", rounds.runs);
        let scratch = tempfile::tempdir_in(dir)?;
        let mut systems = found.start(systems, scratch.path(), data);
        for (work, clients) in works {
            eprintln!("{} with {clients:?} callers", name(work));
            found.measure(&mut systems, *work, clients, rounds);
        }
    }
    found.print();
    Ok(())
}

/// The rounds of one subject with one number of callers.
struct Series {
    /// The index of the system, and of the subject in it.
    system: usize,
    subject: usize,
    name: String,
    clients: usize,
    rounds: Vec<Round>,
    failed: bool,
}

impl Series {
    fn answered(&self) -> u64 {
        self.rounds.iter().map(Round::answered).sum()
    }

    /// The text for a system that answered no call.
    fn silence(&self) -> String {
        let failed: u64 = self.rounds.iter().map(Round::errors).sum();
        let first = self.rounds.iter().find_map(Round::first_error).unwrap_or("no call failed");
        format!("{} answered nothing; {failed} calls failed: {first}", self.name)
    }
}

/// Results by what was measured, one for each run, in the order of measuring.
type ByRun<K, T> = Vec<(K, Vec<T>)>;

fn add_run<K: PartialEq, T>(results: &mut ByRun<K, T>, key: K, result: T) {
    match results.iter_mut().find(|(other, _)| *other == key) {
        Some((_, runs)) => runs.push(result),
        None => results.push((key, vec![result])),
    }
}

/// The throughput ratios of the rounds of one run, or why there are none.
type Ratio = std::result::Result<Spread, String>;

#[derive(Default)]
struct Found {
    /// A description of each subject.
    subjects: BTreeSet<String>,
    /// By name, kind of call and callers.
    figures: ByRun<(String, Work, usize), Figures>,
    /// By the text that precedes the ratio.
    ratios: ByRun<String, Ratio>,
    skipped: Vec<String>,
}

impl Found {
    fn skip(&mut self, what: impl Display, why: impl Display) {
        self.skipped.push(format!("{what}: {why}"));
    }

    fn print(self) {
        self.subjects.iter().for_each(|subject| println!("{subject}"));
        println!("\n{:<24} {}", "", Figures::HEADINGS);
        for ((name, ..), runs) in self.figures {
            if let Some(figures) = Figures::of_runs(runs) {
                println!("{name:<24} {}", figures.line());
            }
        }
        println!("\nthroughput ratios (min–max)");
        self.ratios.iter().for_each(|(what, runs)| println!("{what:<72} {}", ratio_text(runs)));
        self.skipped.iter().for_each(|skipped| println!("skipped: {skipped}"));
    }

    /// Starts these systems, which are then stopped; skips those that cannot be started.
    fn start(&mut self, names: &[&str], dir: &Path, data: Data) -> Vec<System> {
        let mut systems = Vec::new();
        for name in names {
            eprintln!("starting {name}");
            match System::start(name, &dir.join(name), data) {
                Ok(system) => systems.push(system),
                Err(why) => self.skip(*name, why),
            }
        }
        let subjects = systems.iter().flat_map(System::subjects);
        self.subjects.extend(subjects.map(|subject| format!("{}: {}", subject.name, subject.about)));
        systems
    }

    /// Measures `work` on all systems that support it, with each number of callers. In every round each system has one turn, and
    /// the first turn rotates. A subject that fails is skipped.
    fn measure(&mut self, systems: &mut [System], work: Work, clients: &[usize], rounds: &Rounds) {
        let length = Duration::from_secs_f64(rounds.seconds);
        let mut all = series(systems, work, clients);
        for number in 0..rounds.rounds as usize {
            for turn in 0..systems.len() {
                let at = (turn + number) % systems.len();
                let mut turns: Vec<&mut Series> =
                    all.iter_mut().filter(|series| series.system == at && !series.failed).collect();
                if !turns.is_empty() {
                    self.turn(&mut systems[at], work, &mut turns, length);
                }
            }
        }
        all.retain(|series| !series.failed);
        self.compare(&all, work);
        for series in all {
            let load = Load { clients: series.clients, rate: None, round: length, rounds: series.rounds.len() };
            match Figures::new(&load, series.rounds) {
                Ok(figures) => {
                    let figures = figures.named("", name(&work));
                    add_run(&mut self.figures, (series.name, work, series.clients), figures);
                }
                Err(why) => self.skip(format!("{} of {}", name(&work), series.name), why),
            }
        }
    }

    /// One round of all subjects of one system.
    fn turn(&mut self, system: &mut System, work: Work, turns: &mut [&mut Series], length: Duration) {
        let resumed = system.resume().map_err(|why| why.to_string());
        for series in turns {
            let found = resumed.clone().map_err(Into::into);
            match found.and_then(|()| system.round(series.subject, work, series.clients, length)) {
                Ok(round) => series.rounds.push(round),
                Err(why) => {
                    series.failed = true;
                    self.skip(format!("{} of {}, {} callers", name(&work), series.name, series.clients), why);
                }
            }
        }
        if let Err(why) = system.pause() {
            eprintln!("a system cannot be stopped and disturbs the others: {why}");
        }
    }

    /// Compares each subject of d-engine with every other system.
    fn compare(&mut self, all: &[Series], work: Work) {
        let is_ours = |series: &&Series| series.name.starts_with("d-engine ");
        for ours in all.iter().filter(is_ours) {
            let peers = all.iter().filter(|peer| !is_ours(peer) && peer.clients == ours.clients);
            for peer in peers.filter(|peer| peer.name != UNARY_ALONE || ours.name == BY_UNARY_CALLS) {
                let key = format!("{}, {} clients: {} ÷ {}", name(&work), ours.clients, ours.name, peer.name);
                add_run(&mut self.ratios, key, ratio(ours, peer));
            }
        }
    }
}

/// All series, by callers and then by subject.
fn series(systems: &[System], work: Work, clients: &[usize]) -> Vec<Series> {
    let mut all = Vec::new();
    for &clients in clients {
        for (system, offered) in systems.iter().enumerate() {
            for (subject, about) in offered.subjects().iter().enumerate().filter(|(_, about)| about.can(work)) {
                let (name, rounds) = (about.name.clone(), Vec::new());
                all.push(Series { system, subject, name, clients, rounds, failed: false });
            }
        }
    }
    all
}

/// The ratios of the rounds in which both answered calls, or why there are none.
fn ratio(ours: &Series, peer: &Series) -> Ratio {
    if let Some(silent) = [ours, peer].into_iter().find(|series| series.answered() == 0) {
        return Err(silent.silence());
    }
    let pairs = ours.rounds.iter().zip(&peer.rounds).filter(|(a, b)| a.answered() > 0 && b.answered() > 0);
    Spread::of(pairs.map(|(a, b)| a.per_second() / b.per_second()))
        .ok_or_else(|| format!("{} and {} answered in different rounds", ours.name, peer.name))
}

/// The median and range of the runs, or of the rounds of a single run, followed by the reason if a run has no ratio.
fn ratio_text(runs: &[Ratio]) -> String {
    let ratios: Vec<&Spread> = runs.iter().flatten().collect();
    let spread = match ratios[..] {
        [single] => Some(*single),
        _ => Spread::of(ratios.iter().map(|ratio| ratio.median)),
    };
    let text = spread.map(|Spread { lowest, median, highest }| format!("{median:.2} ({lowest:.2}–{highest:.2})"));
    let why = runs.iter().find_map(|run| run.clone().err());
    text.into_iter().chain(why).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn series(name: &str, rounds: &[(u64, u64)]) -> Series {
        let round = |(answered, failed): &(u64, u64)| {
            let latencies = if *answered == 0 { json!([]) } else { json!([[1000, answered]]) };
            Round::from_json(&json!({
                "latencies": latencies, "errors": failed, "first_error": "refused", "took_ns": 1_000_000_000,
                "processor_ns": 0, "switches": 0,
            }))
        };
        let rounds = rounds.iter().map(|one| round(one).unwrap()).collect();
        Series { system: 0, subject: 0, name: name.to_owned(), clients: 1, rounds, failed: false }
    }

    #[test]
    fn a_ratio_is_the_median_of_the_rounds_and_then_of_the_runs() {
        let peer = series("y", &[(10, 0), (10, 0), (10, 0)]);
        let run = |rounds: &[(u64, u64)]| ratio(&series("d-engine x", rounds), &peer);
        assert_eq!(ratio_text(&[run(&[(30, 0), (10, 0), (50, 0)])]), "3.00 (1.00–5.00)");
        assert_eq!(ratio_text(&[70, 20, 40].map(|answered| run(&[(answered, 0); 3]))), "4.00 (2.00–7.00)");
    }

    #[test]
    fn a_system_without_answers_is_named_and_its_rounds_do_not_count() {
        let ours = series("d-engine x", &[(30, 0), (10, 0)]);
        let (silent, half) = (series("y", &[(0, 3), (0, 4)]), series("y", &[(0, 3), (5, 4)]));
        let why = "y answered nothing; 7 calls failed: refused";
        assert_eq!(ratio_text(&[ratio(&ours, &silent)]), why);
        assert_eq!(ratio_text(&[ratio(&ours, &half), ratio(&ours, &silent)]), format!("2.00 (2.00–2.00); {why}"));
    }
}
