//! `storage` and `kv`: criterion's benchmarks of the stores, and the file log compared with the disk and with other logs.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde_json::{Value, json};

use super::report::{Line, Report, at_least, below, list, number, rate, text, thousands, time};
use super::{Measured, Places, RUN_LIMIT, SPACE_BYTES, cargo_for, measure, peers};
use crate::{Failed, libclang};

/// Benchmarks of storage: package and name. A new backend needs a line here and a `benches/log.rs` that measures
/// `NAME-log/append/N` in the directory `D_ENGINE_BENCH_DIR`.
const BENCHES: &[(&str, &str)] =
    &[("d-engine-file", "log"), ("d-engine-file", "kv"), ("d-engine-sled", "log"), (super::ROCKSDB, "log")];

/// The benchmark of the key-value state machine.
const KV_BENCH: (&str, &str) = ("d-engine-kv", "machine");
/// Two checkpoints and a snapshot of a million keys of 256 bytes, twice.
const KV_SPACE_BYTES: u64 = 2 << 30;

#[derive(Clone, Copy)]
enum Target {
    /// Elements per second, at least.
    Rate(f64),
    /// Median in seconds, at most.
    Median(f64),
    /// Longest of all samples in seconds, at most.
    Longest(f64),
}

/// By the ids of criterion.
const TARGETS: &[(&str, Target)] = &[
    ("file-log/append/1000", Target::Rate(1e6)),
    ("file-log/persist/10000 without flush", Target::Rate(1e5)),
    ("file-log/entry/memory", Target::Median(1e-3)),
    ("file-log/entry/disk", Target::Median(1e-3)),
    ("file-log/get_entries of 10000/memory", Target::Median(0.5e-3)),
    ("file-log/get_entries of 10000/page cache", Target::Median(2e-3)),
    ("file-log/get_entries of 10000/disk", Target::Median(2e-3)),
    ("file-log/last_index", Target::Median(100e-6)),
    ("file-log/purge of 10000/nothing remains", Target::Median(10e-3)),
    ("file-log/purge of 10000/10000 remain", Target::Median(10e-3)),
    ("file-log/purge of 10000/1000000 remain", Target::Median(10e-3)),
    ("file-log/truncate/10000", Target::Median(10e-3)),
    ("file-log/reset/10000", Target::Median(100e-3)),
    ("file-log/open/1 GiB", Target::Median(0.5)),
    ("kv-mem/view/1000000", Target::Median(1e-3)),
    ("kv-file/view/1000000", Target::Median(1e-3)),
    ("kv-mem/longest write beside a snapshot/1000000", Target::Longest(10e-3)),
    ("kv-file/longest write beside a snapshot/1000000", Target::Longest(10e-3)),
    ("kv-apply/mem, puts of 32 bytes, 100000 keys", Target::Rate(5e5)),
    ("kv-apply/file, puts of 32 bytes, 100000 keys", Target::Rate(5e5)),
    ("kv-apply/mem, transactions of 3 compares and 3 puts, 100000 keys", Target::Rate(1e5)),
    ("kv-apply/file, transactions of 3 compares and 3 puts, 100000 keys", Target::Rate(1e5)),
];

/// Minimum speed of the file log relative to another log: name, batch size, ratio.
const RATIO_TARGETS: &[(&str, u64, f64)] = &[
    ("device", 1, 0.85),
    ("device", 10, 0.9),
    ("device", 100, 0.9),
    ("device", 1000, 0.85),
    ("raft-engine", 1, 1.0),
    ("raft-engine", 10, 1.0),
    ("raft-engine", 100, 1.5),
    ("raft-engine", 1000, 1.5),
];

/// What is measured, in the order of measuring.
#[derive(Default)]
struct Found {
    rows: Vec<Line>,
    ratios: Vec<Line>,
    /// Figures that a benchmark has judged itself.
    figures: Vec<Line>,
    /// Other logs, with their versions.
    peers: Vec<String>,
    skipped: Vec<String>,
}

/// Measures the stores and compares the file log with others.
pub(crate) fn storage(options: &Measured) -> Result<(), Failed> {
    let build = |places: &Places| {
        let benches: Vec<_> = BENCHES.iter().map(|bench| build(places, *bench)).collect();
        Ok((peers::build(places), benches))
    };
    measure("storage", options, SPACE_BYTES, build, |places, (peers, benches)| {
        let mut found = Found::default();
        if let Err(why) = peers.and_then(|program| found.add_logs(places, &program)) {
            found.skipped.push(format!("ratios to the device and to raft-engine: {why}"));
        }
        for (bench, built) in BENCHES.iter().zip(benches) {
            if let Err(why) = built.and_then(|()| found.run(places, *bench)) {
                found.skipped.push(format!("{} of {}: {why}", bench.1, bench.0));
            }
        }
        Ok(found.report(places)?)
    })
}

/// Measures the key-value state machine on the stores in memory and in files.
pub(crate) fn kv(options: &Measured) -> Result<(), Failed> {
    let build = |places: &Places| Ok(build(places, KV_BENCH)?);
    measure("kv", options, KV_SPACE_BYTES, build, |places, ()| {
        let mut found = Found::default();
        found.run(places, KV_BENCH)?;
        Ok(found.report(places)?)
    })
}

fn build(places: &Places, (package, bench): (&str, &str)) -> Result<(), String> {
    if package == super::ROCKSDB && !libclang::is_ready() {
        return Err("RocksDB requires a C++ compiler and libclang; run .ci/install rocksdb".to_owned());
    }
    let mut command = cargo_for(package, &["bench", "--locked", "--no-run", "-p", package, "--bench", bench]);
    places.build(&format!("{bench} of {package}"), &format!("{package}-{bench}"), &mut command)
}

/// Where criterion leaves its results.
fn criterion_home(places: &Places) -> PathBuf {
    places.logs.join("criterion")
}

impl Found {
    /// Runs a benchmark of criterion. It prints the figures that it judges itself as lines of JSON.
    fn run(&mut self, places: &Places, (package, bench): (&str, &str)) -> Result<(), String> {
        let mut command = cargo_for(package, &["bench", "--locked", "-p", package, "--bench", bench, "--", "--noplot"]);
        command.env("CRITERION_HOME", criterion_home(places));
        command.env("D_ENGINE_BENCH_DIR", &places.scratch).env("D_ENGINE_BENCH_JSON", "1");
        let (title, log) = (format!("measuring {bench} of {package}"), format!("{package}-{bench}"));
        places.run(&title, &log, RUN_LIMIT, &mut command, |line| {
            if let Some(found) = line.starts_with('{').then(|| serde_json::from_str(line).ok()).flatten() {
                self.figures.push(figure(&found));
            }
        })
    }

    /// Compares the file log with the device and with the logs of others, in alternating rounds of one process.
    fn add_logs(&mut self, places: &Places, peers: &peers::Program) -> Result<(), String> {
        self.skipped.extend(peers.without.iter().map(|why| format!("some peers: {why}")));
        let mut command = peers.command("log", &places.scratch);
        self.add_peers(&places.json_of("the logs in alternating rounds", "peers", RUN_LIMIT, &mut command)?);
        Ok(())
    }

    fn add_peers(&mut self, found: &Value) {
        let versions = found["peers"].as_object().into_iter().flatten();
        self.peers = versions.map(|(name, version)| format!("{name} {}", text(version))).collect();
        for median in list(&found["medians"]) {
            let what = format!("in turns: {}, {} per batch", text(&median["log"]), median["batch"]);
            let (seconds, entries) = (number(&median["seconds_per_batch"]), number(&median["entries_per_second"]));
            self.rows.push(row(what, seconds, None, Some((entries, "")), None));
        }
        for ratio in list(&found["ratios"]) {
            let (against, batch) = (text(&ratio["against"]), &ratio["batch"]);
            let target = RATIO_TARGETS.iter().find(|(name, size, _)| *name == against && *batch == *size);
            let judged =
                target.map(|(.., least)| at_least(ratio["ratio"].as_f64(), *least, |ratio| format!("{ratio:.2}")));
            let (shown, met) = judged.unwrap_or_default();
            let what = format!("{} ÷ {against}, {batch} per batch", text(&ratio["log"]));
            let spread = format!("{:.2}–{:.2}", number(&ratio["lowest"]), number(&ratio["highest"]));
            let cells = vec![what.clone(), format!("{:.2}", number(&ratio["ratio"])), spread, shown];
            let json = json!({
                "what": what, "ratio": ratio["ratio"], "lowest": ratio["lowest"], "highest": ratio["highest"],
                "target": target.map(|(.., least)| least), "met": met,
            });
            self.ratios.push((cells, json));
        }
    }

    /// The report, with what criterion has left.
    fn report(mut self, places: &Places) -> Result<Report, String> {
        self.add_criterion(&criterion_home(places))?;
        let mut report = Report::default();
        report.add("rows", &["what", "median", "rate", "target"], self.rows);
        report.add("ratios", &["speed", "median", "rounds", "target"], self.ratios);
        report.add("figures", &["what", "found", "target"], self.figures);
        self.skipped.into_iter().for_each(|skipped| report.skip(skipped.into()));
        if !self.peers.is_empty() {
            report.note(format!("compared with {}", self.peers.join(", ")));
        }
        report.field("peers", self.peers.into());
        Ok(report)
    }

    fn add_criterion(&mut self, home: &Path) -> Result<(), String> {
        let mut results = Vec::new();
        find_results(home, &mut results);
        results.sort();
        for (_, dir) in results {
            let row = criterion_row(&dir).map_err(|why| format!("criterion's files in {}: {why}", dir.display()))?;
            self.rows.push(row);
        }
        Ok(())
    }
}

/// Directories below `dir` that hold a result of criterion, with the time of writing.
fn find_results(dir: &Path, found: &mut Vec<(SystemTime, PathBuf)>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name() == "new" {
            let written = fs::metadata(path.join("estimates.json")).and_then(|metadata| metadata.modified());
            found.extend(written.map(|time| (time, path)));
        } else if path.is_dir() {
            find_results(&path, found);
        }
    }
}

fn criterion_row(dir: &Path) -> Result<Line, String> {
    let read = |name: &str| -> Result<Value, String> {
        let text = fs::read_to_string(dir.join(name)).map_err(|error| format!("{name}: {error}"))?;
        serde_json::from_str(&text).map_err(|error| format!("{name}: {error}"))
    };
    let (benchmark, estimates, sample) = (read("benchmark.json")?, read("estimates.json")?, read("sample.json")?);
    let what = benchmark["full_id"].as_str().ok_or("benchmark.json has no full_id")?;
    let nanoseconds = estimates["median"]["point_estimate"].as_f64().ok_or("estimates.json has no median")?;
    let median = nanoseconds / 1e9;
    let rate = |name: &str, unit| Some((benchmark["throughput"][name].as_f64()? / median, unit));
    let target = TARGETS.iter().find(|(name, _)| *name == what).map(|(_, target)| *target);
    let samples = list(&sample["times"]).iter().zip(list(&sample["iters"]));
    let longest = samples.map(|(time, iterations)| number(time) / number(iterations) / 1e9).reduce(f64::max);
    let longest = longest.filter(|_| matches!(target, Some(Target::Longest(_))));
    Ok(row(what.to_owned(), median, longest, rate("Elements", "").or_else(|| rate("Bytes", " B")), target))
}

/// A line of the table of medians. The rate comes with its unit.
fn row(
    what: String,
    median: f64,
    longest: Option<f64>,
    per_second: Option<(f64, &str)>,
    target: Option<Target>,
) -> Line {
    let judged = target.map(|target| match target {
        Target::Rate(least) => at_least(per_second.map(|(rate, _)| rate), least, rate),
        Target::Median(most) => below(Some(median), most, time),
        Target::Longest(most) => {
            let (target, met) = below(longest, most, time);
            (format!("longest {target}"), met)
        }
    });
    let (target, met) = judged.map_or((None, None), |(target, met)| (Some(target), met));
    let json = json!({
        "what": what, "median_seconds": median, "longest_seconds": longest,
        "rate_per_second": per_second.map(|(rate, _)| rate), "target": target, "met": met,
    });
    let longest = longest.map_or(String::new(), |longest| format!(", longest {}", time(longest)));
    let shown = per_second.map_or(String::new(), |(rate, unit)| format!("{}{unit}/s", thousands(rate)));
    (vec![what, format!("{}{longest}", time(median)), shown, target.unwrap_or_default()], json)
}

/// A figure that a benchmark has printed: it must be at least `least`, or less than `most`.
fn figure(found: &Value) -> Line {
    let (what, unit, value) = (text(&found["figure"]), text(&found["unit"]), found["value"].as_f64());
    let show = |number: f64| format!("{} {unit}", short(number));
    let (target, met) = match (found["least"].as_f64(), found["most"].as_f64()) {
        (Some(least), _) => at_least(value, least, show),
        (_, Some(most)) => below(value, most, show),
        _ => (String::new(), None),
    };
    let cells = vec![what.clone(), show(value.unwrap_or(f64::NAN)), target.clone()];
    (cells, json!({ "what": what, "value": value, "unit": unit, "target": target, "met": met }))
}

/// A number without meaningless digits.
fn short(number: f64) -> String {
    match number.abs() {
        large if large >= 1_000.0 => thousands(number),
        whole if whole.fract() == 0.0 => format!("{number:.0}"),
        _ => format!("{number:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn met(lines: &[Line]) -> Vec<Option<bool>> {
        lines.iter().map(|(_, json)| json["met"].as_bool()).collect()
    }

    #[test]
    fn results_of_criterion_become_rows_with_their_targets() {
        let home = std::env::temp_dir().join(format!("d-engine-xtask-{}-criterion", std::process::id()));
        for (name, id, median, elements) in [
            ("a", "file-log/append/1000", 500_000.0, 1000),
            ("b", "kv-mem/longest write beside a snapshot/1000000", 5e6, 1),
            ("c/d", "other-log/append/1000", 2e6, 1000),
        ] {
            let dir = home.join(name).join("new");
            fs::create_dir_all(&dir).unwrap();
            let write = |file: &str, value: Value| fs::write(dir.join(file), value.to_string()).unwrap();
            write("benchmark.json", json!({ "full_id": id, "throughput": { "Elements": elements } }));
            write("estimates.json", json!({ "median": { "point_estimate": median } }));
            write("sample.json", json!({ "iters": [1.0, 2.0], "times": [5e6, 24e6] }));
        }
        let mut found = Found::default();
        found.add_criterion(&home).unwrap();
        fs::remove_dir_all(&home).unwrap();
        found.rows.sort_by_key(|(cells, _)| cells[0].clone());
        assert_eq!(met(&found.rows), [Some(true), Some(false), None], "the median of the second alone would do");
        assert_eq!(found.rows[0].1["rate_per_second"], 2e6);
        assert_eq!(found.rows[0].0[2..], ["2,000,000/s", "≥ 1,000,000/s"]);
        assert_eq!(found.rows[1].0[1..], ["5.00 ms, longest 12.00 ms", "200/s", "longest < 10.00 ms"]);
    }

    #[test]
    fn the_file_log_has_targets_relative_to_other_logs() {
        let ratio = |against: &str, ratio: f64| json!({ "log": "d-engine-file", "against": against, "batch": 100, "ratio": ratio, "lowest": 0.5, "highest": 2.0 });
        let mut found = Found::default();
        found.add_peers(&json!({ "peers": { "raft-engine": "0.4.2" }, "medians": [],
            "ratios": [ratio("device", 0.95), ratio("raft-engine", 1.4)] }));
        assert_eq!(met(&found.ratios), [Some(true), Some(false)]);
        assert_eq!(found.peers, ["raft-engine 0.4.2"]);
    }

    #[test]
    fn figures_of_a_benchmark_keep_their_targets() {
        let of = |value: f64, least: Option<f64>, most: Option<f64>| {
            figure(&json!({ "figure": "gets", "value": value, "unit": "×", "least": least, "most": most }))
        };
        let figures =
            [of(1.9, Some(1.8), None), of(1.7, Some(1.8), None), of(1.0, None, Some(2.0)), of(2.5, None, None)];
        assert_eq!(met(&figures), [Some(true), Some(false), Some(true), None]);
        assert_eq!(figures[2].0[1..], ["1 ×", "< 2 ×"]);
    }
}
