//! `peers`: d-engine compared with etcd and with the crate that has the name d-engine on crates.io, and its consensus with
//! openraft's. The program of `benches/peers` measures all in alternating rounds; here its figures meet their targets.

use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_harness::plot::Page;
use serde_json::{Value, json};

use super::report::{Report, list, text};
use super::{Measured, Places, RUN_LIMIT, SPACE_BYTES, cargo, figures, measure};
use crate::{Failed, process};

mod targets;

use targets::{spread, times};

#[derive(clap::Args)]
pub(crate) struct PeersArguments {
    #[command(flatten)]
    measured: Measured,
    /// Runs, each with newly started systems; figures are the medians of the runs
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Seconds of each round
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Rounds of each measurement in a run, each after a warm-up of a quarter of its length
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Numbers of callers, measured one after the other; each caller has one call in flight
    #[arg(long, default_value = "1,10,100,1000")]
    clients: String,
    /// Keys, written before the measurement
    #[arg(long, default_value_t = 20_000)]
    keys: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
}

/// The numbers of callers in openraft's own benchmark.
const CONSENSUS_CLIENTS: &str = "1,64,1024";

/// The program of `benches/peers`.
pub(super) struct Program {
    path: PathBuf,
    /// Why it was built without some of the peers.
    pub(super) without: Option<String>,
}

impl Program {
    pub(super) fn command(&self, name: &str, dir: &Path) -> Command {
        let mut command = Command::new(&self.path);
        command.args([name, "--dir"]).arg(dir);
        command
    }
}

/// Builds the program with all peers, or else with those that can be built.
pub(super) fn build(places: &Places) -> Result<Program, String> {
    const FEWER: [&[&str]; 2] =
        [&["--no-default-features", "--features", "raft-engine,openraft"], &["--no-default-features"]];
    let target = places.target.join("peers");
    let build = |features: &[&str], log: &str| {
        // Not --locked: its lock file fixes the versions of the peers, but may lack a new dependency of d-engine.
        let mut command = cargo(&["build", "--release", "--manifest-path", "benches/peers/Cargo.toml"]);
        places.build("the peers", log, command.args(features).arg("--target-dir").arg(&target))
    };
    let path = target.join("release/d-engine-peers");
    let Err(mut why) = build(&[], "peers") else { return Ok(Program { path, without: None }) };
    if !process::succeeds(Command::new("protoc").arg("--version")) {
        why = format!("a peer needs protoc to be built: apt-get install protobuf-compiler ({why})");
    }
    let built =
        FEWER.iter().enumerate().any(|(place, features)| build(features, &format!("fewer-peers-{place}")).is_ok());
    if built { Ok(Program { path, without: Some(why) }) } else { Err(why) }
}

/// Measures d-engine and the others.
pub(crate) fn peers(arguments: &PeersArguments) -> Result<(), Failed> {
    let build = |places: &Places| Ok(build(places)?);
    measure("peers", &arguments.measured, SPACE_BYTES, build, |places, program| {
        let mut found = Found::default();
        found.skipped.extend(program.without.iter().map(|why| json!({ "what": "peers", "why": why })));
        let data = ["--keys", &arguments.keys.to_string(), "--value-bytes", &arguments.value_bytes.to_string()];
        let [seconds, rounds, runs] =
            [arguments.seconds.to_string(), arguments.rounds.to_string(), arguments.runs.to_string()];
        for (title, name, clients, data) in [
            ("three nodes", "cluster", arguments.clients.as_str(), &data[..]),
            ("consensus", "consensus", CONSENSUS_CLIENTS, &[]),
        ] {
            let mut command = program.command(name, &places.scratch);
            command.args(["--clients", clients]).args(data);
            command.args(["--seconds", &seconds, "--rounds", &rounds, "--runs", &runs]);
            found.add(title, places.json_of(title, name, RUN_LIMIT * arguments.runs, &mut command));
        }
        Ok(found.report())
    })
}

/// The figures of both comparisons.
#[derive(Default)]
struct Found {
    subjects: Vec<Value>,
    measured: Vec<Value>,
    ratios: Vec<Value>,
    skipped: Vec<Value>,
}

impl Found {
    fn add(&mut self, title: &str, found: Result<Value, String>) {
        match found {
            Ok(found) => {
                self.subjects.extend_from_slice(list(&found["subjects"]));
                self.measured.extend_from_slice(list(&found["measured"]));
                self.ratios.extend_from_slice(list(&found["ratios"]));
                let skipped = list(&found["skipped"]).iter();
                let titled =
                    |one: &Value| json!({ "what": format!("{title}: {}", text(&one["what"])), "why": one["why"] });
                self.skipped.extend(skipped.map(titled));
            }
            Err(why) => self.skipped.push(json!({ "what": title, "why": why })),
        }
    }

    fn report(self) -> Report {
        let mut page = Page::new("d-engine compared with others");
        page.paragraph(
            "All systems are under the same load on one machine, in alternating rounds; the others are stopped meanwhile. \
             Figures of different machines cannot be compared. Bars of rates are medians of the rounds, or of the runs if \
             there are several, with their spread as a thin line; bars of latencies are medians, with a thin line to the 99th \
             percentile.",
        );
        figures::add_plots(&mut page, &self.measured);
        let mut report = Report::with_page(page);
        let subjects = self.subjects.iter().map(|one| (vec![text(&one["name"]), text(&one["about"])], one.clone()));
        report.add("subjects", &["subject", "what it is"], subjects);
        figures::add_table(&mut report, &self.measured);
        let ratios = self.ratios.iter().map(|one| {
            let what = format!("{} ÷ {}", text(&one["subject"]), text(&one["against"]));
            let cells = vec![text(&one["work"]), one["clients"].to_string(), what, times(one, "ratio"), spread(one)];
            (cells, one.clone())
        });
        report.add("ratios", &["work", "clients", "calls per second", "ratio", "spread"], ratios);
        report.add("targets", &["what", "target", "found"], targets::judge_all(&self.measured, &self.ratios));
        self.skipped.into_iter().for_each(|skipped| report.skip(skipped));
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BY_CLIENT: &str = "d-engine by its client";

    fn figures(subject: &str, work: &str, clients: u64, rate: f64, p50: u64) -> Value {
        json!({ "api": subject, "work": work, "clients": clients, "errors": 0, "cpu_us_per_call": 1.0, "switches_per_call": 2.0,
            "per_second": { "median": rate, "min": rate, "max": rate }, "latency_ns": { "p50": p50, "p99": 2 * p50 } })
    }

    fn found() -> Found {
        let silent = json!({ "subject": BY_CLIENT, "against": "published 0.2 over gRPC", "work": "put", "clients": 100,
            "why": "it answered nothing" });
        let ratio = json!({ "subject": BY_CLIENT, "against": "etcd", "work": "put", "clients": 100,
            "ratio": 4.0, "lowest": 3.0, "highest": 5.0, "p50_ratio": 0.3 });
        let mut found = Found::default();
        found.add("three nodes", Ok(json!({
            "subjects": [{ "name": "etcd", "about": "3.4" }], "ratios": [ratio, silent], "skipped": [{ "what": "x", "why": "y" }],
            "measured": [figures(BY_CLIENT, "put", 100, 90_000.0, 1_000_000), figures("d-engine in process", "put", 1, 9.0, 150_000)],
        })));
        found.add("consensus", Err("no compiler".into()));
        found
    }

    #[test]
    fn targets_are_met_missed_or_not_measured() {
        let found = found();
        let targets = targets::judge_all(&found.measured, &found.ratios);
        let met = |what: &str, target: &str| {
            let line = targets.iter().find(|(cells, _)| cells[0].starts_with(what) && cells[1].contains(target));
            line.unwrap().1["met"].as_bool()
        };
        assert_eq!(met("d-engine by its client: put, 100", "× etcd"), Some(false));
        assert_eq!(met("d-engine by its client: put, 100", "85,000"), Some(true));
        assert_eq!(met("d-engine in process: put, 1 ", "p50"), Some(true));
        assert_eq!(met("d-engine consensus: put, 64", "openraft"), None);
    }

    #[test]
    fn what_was_not_measured_is_in_every_form_of_the_report() {
        for form in found().report().all_forms() {
            assert!(form.contains("no compiler") && form.contains("it answered nothing"), "{form}");
            assert!(!form.contains("NaN"), "{form}");
        }
    }
}
