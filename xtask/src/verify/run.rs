//! Runs the steps, counts checks and tests, prints the summary.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use super::step::{HANG_GUARD, Step, Work};
use crate::process::{self, duration};
use crate::tests_log::TestsLog;
use crate::{Failed, cargo_command, libclang, root, target};

/// Lines of a log that are printed when its step fails.
const TAIL: usize = 30;

/// The results of the steps so far.
pub(super) struct Run {
    /// Cargo's target directory.
    target: PathBuf,
    logs: PathBuf,
    passed: u64,
    failed: u64,
    /// Steps that did not run because a step that they depend on failed, and laws that are not known to hold.
    skipped: u64,
    /// Steps that failed or were skipped.
    undone: Vec<&'static str>,
    notes: Vec<String>,
}

/// How many tests of a step passed and failed; a step without tests counts as one.
struct Counts {
    passed: u64,
    failed: u64,
}

impl Run {
    pub(super) fn new() -> Result<Self, Failed> {
        let because = |what: &str, error: std::io::Error| Failed::Because(format!("{what}: {error}"));
        let target = target().map_err(Failed::Because)?;
        let logs = target.join("verify");
        fs::create_dir_all(&logs).map_err(|error| because(&format!("could not create {}", logs.display()), error))?;
        Ok(Self { target, logs, passed: 0, failed: 0, skipped: 0, undone: Vec::new(), notes: Vec::new() })
    }

    pub(super) fn step(&mut self, step: &'static Step) {
        if let Some(broken) = step.needs.iter().find(|needed| self.undone.contains(needed)) {
            self.skipped += 1;
            return self.give_up(step, format!("skipped {}: it depends on the step {broken}", step.name));
        }
        if let Some(tool) = step.tool.filter(|tool| !(tool.is_present)()) {
            self.failed += 1;
            let install = format!(".ci/install {}", step.lane.name());
            return self.give_up(step, format!("FAILED {}: it requires {}; run {install}", step.name, tool.name));
        }
        let started = Instant::now();
        let (counts, ended) = self.work(step);
        let took = duration(started.elapsed());
        self.passed += counts.passed;
        self.failed += counts.failed;
        match ended {
            Ok(()) => println!("        ok, {took}"),
            Err(report) => {
                println!("{report}");
                self.give_up(step, format!("FAILED {} after {took}; log: {}", step.name, self.log(step).display()));
            }
        }
    }

    fn give_up(&mut self, step: &'static Step, note: String) {
        println!("        {note}");
        self.undone.push(step.name);
        self.notes.push(note);
    }

    fn log(&self, step: &Step) -> PathBuf {
        self.logs.join(format!("{}.log", step.name))
    }

    /// Runs the step. An error is the text to print.
    fn work(&mut self, step: &Step) -> (Counts, Result<(), String>) {
        let log = self.log(step);
        let mut command = match step.work {
            Work::Cargo(line) => self.cargo(line),
            Work::Xtask(line) => self.program(&format!("xtask {line}")),
            Work::Programs(lines) => return self.programs(step, lines),
            Work::Tests(line) => return self.tests(step, line),
        };
        counted_as_one(&log, process::run(&mut command, &log, HANG_GUARD, news))
    }

    fn cargo(&self, line: &str) -> Command {
        let mut command = cargo_command();
        command
            .args(line.split_whitespace())
            .current_dir(root())
            .env("CARGO_TARGET_DIR", &self.target)
            .env("CARGO_TERM_COLOR", "never")
            .env("CARGO_TERM_PROGRESS_WHEN", "never")
            .envs(libclang::environment());
        command
    }

    /// A program of the dev profile, with its arguments.
    fn program(&self, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = Command::new(self.target.join("debug").join(words.next().unwrap_or_default()));
        command.args(words);
        command
    }

    /// Runs programs in an empty directory. The first one that fails ends the step.
    fn programs(&self, step: &Step, lines: &[&str]) -> (Counts, Result<(), String>) {
        let directory = self.logs.join("run");
        if let Err(why) = crate::package::empty(&directory) {
            return (Counts { passed: 0, failed: 1 }, Err(why));
        }
        let mut passed = 0;
        for (number, line) in lines.iter().enumerate() {
            let log = if number == 0 { self.log(step) } else { self.logs.join(format!("{}-{number}.log", step.name)) };
            let ended = process::run(self.program(line).current_dir(&directory), &log, HANG_GUARD, news);
            if let (_, Err(report)) = counted_as_one(&log, ended) {
                return (Counts { passed, failed: 1 }, Err(format!("        {line} failed:\n{report}")));
            }
            passed += 1;
        }
        (Counts { passed, failed: 0 }, Ok(()))
    }

    fn tests(&mut self, step: &Step, line: &str) -> (Counts, Result<(), String>) {
        let mut log = TestsLog::default();
        let mut cargo = self.cargo(&format!("test --no-fail-fast {line}"));
        let mut ended = process::run(&mut cargo, &self.log(step), HANG_GUARD, |line| log.line(line));
        self.skipped += log.unproven;
        if ended.is_ok() && log.passed == 0 {
            ended = Err("no test matched the step's filter".to_owned());
        }
        let Err(why) = ended else { return (Counts { passed: log.passed, failed: 0 }, Ok(())) };
        let report =
            if log.failures.is_empty() { tail(&self.log(step), &why) } else { indented(log.failures.concat()) };
        // A test program that was killed reports no failed test.
        (Counts { passed: log.passed, failed: log.failed.max(1) }, Err(report))
    }

    pub(super) fn summary(&self, took: Duration) -> Result<(), Failed> {
        println!();
        for note in &self.notes {
            println!("{note}");
        }
        println!("took {}; logs in {}", duration(took), self.logs.display());
        println!("{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped);
        if self.undone.is_empty() { Ok(()) } else { Err(Failed::Reported) }
    }
}

/// Selects the lines of a program's output that are shown even if it succeeds: its results.
fn news(line: &str) -> Option<String> {
    let is_result = line.starts_with('{') || line.ends_with("violations") || line.ends_with(" found");
    is_result.then(|| line.to_owned())
}

fn counted_as_one(log: &Path, ended: Result<(), String>) -> (Counts, Result<(), String>) {
    match ended {
        Ok(()) => (Counts { passed: 1, failed: 0 }, Ok(())),
        Err(why) => (Counts { passed: 0, failed: 1 }, Err(tail(log, &why))),
    }
}

/// The last lines of a log, then why its process failed.
fn tail(log: &Path, why: &str) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let mut shown: Vec<String> = lines[lines.len().saturating_sub(TAIL)..].iter().map(ToString::to_string).collect();
    shown.push(why.to_string());
    indented(shown)
}

fn indented(lines: Vec<String>) -> String {
    lines.into_iter().map(|line| format!("        | {line}")).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::super::step::{Lane, Tool};
    use super::*;

    #[cfg(unix)]
    #[test]
    fn a_program_that_fails_is_counted_and_reported_and_what_needs_it_is_skipped() {
        let target = std::env::temp_dir().join(format!("d-engine-xtask-{}-programs", std::process::id()));
        // Left by a process of the same number that was killed.
        let _ = fs::remove_dir_all(&target);
        fs::create_dir_all(target.join("debug")).unwrap();
        fs::create_dir_all(target.join("verify")).unwrap();
        std::os::unix::fs::symlink("/bin/sh", target.join("debug/shell")).unwrap();
        let step = |name, needs, tool, work| -> &'static Step {
            Box::leak(Box::new(Step { name, lane: Lane::Soak, title: "", needs, tool, work }))
        };
        const GOOD: &str = "shell -c pwd";
        let first = step("first", &[], None, Work::Programs(&[GOOD, "shell -c it-is-broken", GOOD]));
        let second = step("second", &["first"], None, Work::Programs(&[GOOD]));
        let third = step("third", &[], None, Work::Programs(&[GOOD]));
        let fourth = step("fourth", &[], Some(Tool { name: "a tool", is_present: || false }), Work::Programs(&[GOOD]));

        let mut run = Run { target: target.clone(), logs: target.join("verify"), ..Run::new().ok().unwrap() };
        let (counts, ended) = run.work(first);
        assert_eq!((counts.passed, counts.failed), (1, 1));
        assert!(ended.unwrap_err().contains("not found"));
        [first, second, third, fourth].into_iter().for_each(|step| run.step(step));
        assert_eq!((run.passed, run.failed, run.skipped), (2, 2, 1));
        assert_eq!(run.notes[2], "FAILED fourth: it requires a tool; run .ci/install soak");
        assert!(run.summary(Duration::ZERO).is_err());
        fs::remove_dir_all(&target).unwrap();
    }
}
