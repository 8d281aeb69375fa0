//! Runs the steps, counts checks and tests, prints the summary.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use super::results::{Outcome, Results};
use super::round;
use super::step::{HANG_GUARD, Step, Work};
use crate::process::{self, duration};
use crate::tests_log::TestsLog;
use crate::{Failed, cargo_command, libclang, root};

/// Lines of a log that are printed when its step fails.
const TAIL: usize = 30;
/// Steps that the summary lists with their durations.
const SLOWEST: usize = 5;

/// The results of the steps so far.
#[derive(Default)]
pub(super) struct Run {
    /// Cargo's target directory.
    target: PathBuf,
    logs: PathBuf,
    round: u16,
    resumes: bool,
    results: Option<Results>,
    durations: Vec<(Duration, &'static str)>,
    passed: u64,
    failed: u64,
    /// Steps that did not run because a step that they depend on failed, and laws that are not known to hold.
    skipped: u64,
    /// Steps that failed or were skipped.
    undone: Vec<&'static str>,
    notes: Vec<String>,
}

impl Run {
    pub(super) fn new(checkout: &Path, target: PathBuf, round: u16, resumes: bool) -> Result<Self, String> {
        let logs = target.join("verify");
        fs::create_dir_all(&logs).map_err(|error| format!("could not create {}: {error}", logs.display()))?;
        let results = Results::of(checkout, &logs);
        if resumes && results.is_none() {
            return Err("--resume requires a git checkout without uncommitted changes; see git status".to_owned());
        }
        Ok(Self { target, logs, round, resumes, results, ..Self::default() })
    }

    /// A step that others depend on runs again even if it has passed, because its output may have been replaced since.
    pub(super) fn step(&mut self, step: &'static Step, is_prerequisite: bool) {
        if let Some(broken) = step.needs.iter().find(|needed| self.undone.contains(needed)) {
            self.skipped += 1;
            return self.give_up(step, format!("skipped {}: it depends on the step {broken}", step.name));
        }
        if let Some(tool) = step.tool.filter(|tool| !(tool.is_present)()) {
            self.failed += 1;
            let install = format!(".ci/install {}", step.lane.name());
            return self.give_up(step, format!("FAILED {}: it requires {}; run {install}", step.name, tool.name));
        }
        let (mut took, mut has_run) = (Duration::ZERO, false);
        for (position, template) in step.work.lines().iter().enumerate() {
            let line = round::expand(template, position, self.round);
            if line != *template {
                println!("        {line}");
            }
            let command = format!("{}: {line}", step.name);
            let recorded = self.recorded(&command).filter(|(outcome, _)| !is_prerequisite || outcome.failure.is_some());
            let (outcome, source) = recorded.unwrap_or_else(|| {
                has_run = true;
                let suffix = if position == 0 { String::new() } else { format!("-{position}") };
                let log = self.logs.join(format!("{}{suffix}.log", step.name));
                (self.run_and_record(&step.work, &line, command, &log), format!("log: {}", log.display()))
            });
            took += outcome.took;
            self.passed += outcome.passed;
            self.failed += outcome.failed;
            self.skipped += outcome.skipped;
            if let Some(report) = outcome.failure {
                println!("        {line} failed:\n{report}");
                self.give_up(step, format!("FAILED {} after {}; {source}", step.name, duration(outcome.took)));
            }
        }
        if !self.undone.contains(&step.name) {
            println!("        ok{}, {}", if has_run { "" } else { " in an earlier run" }, duration(took));
        }
        self.durations.push((took, step.name));
    }

    fn give_up(&mut self, step: &'static Step, note: String) {
        println!("        {note}");
        self.undone.push(step.name);
        self.notes.push(note);
    }

    /// The outcome that a resumed run reuses, and where it comes from.
    fn recorded(&self, command: &str) -> Option<(Outcome, String)> {
        let results = self.results.as_ref().filter(|_| self.resumes)?;
        Some((results.find(command)?, format!("recorded by an earlier run in {}", results.file.display())))
    }

    fn run_and_record(&mut self, work: &Work, line: &str, command: String, log: &Path) -> Outcome {
        let started = Instant::now();
        let run = |command: &mut Command| process::run(command, log, HANG_GUARD, news);
        let outcome = match work {
            Work::Cargo(_) => counted_as_one(log, run(&mut self.cargo(line))),
            Work::Xtask(_) => counted_as_one(log, run(&mut self.program(&format!("xtask {line}")))),
            Work::Programs(_) => {
                let directory = self.logs.join("run");
                let emptied = crate::package::empty(&directory);
                counted_as_one(log, emptied.and_then(|()| run(self.program(line).current_dir(&directory))))
            }
            Work::Tests(_) => self.tests(line, log),
        };
        let outcome = Outcome { command, took: started.elapsed(), ..outcome };
        if let Some(Err(why)) = self.results.as_ref().map(|results| results.record(&outcome)) {
            self.notes.push(format!("stopped recording results for --resume: {why}"));
            self.results = None;
        }
        outcome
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

    fn tests(&self, line: &str, log: &Path) -> Outcome {
        let mut tests = TestsLog::default();
        let mut cargo = self.cargo(&format!("test --no-fail-fast {line}"));
        let mut ended = process::run(&mut cargo, log, HANG_GUARD, |line| tests.line(line));
        if ended.is_ok() && tests.passed == 0 {
            ended = Err("no test matched the step's filter".to_owned());
        }
        let outcome = Outcome { passed: tests.passed, skipped: tests.unproven, ..Outcome::default() };
        let Err(why) = ended else { return outcome };
        let report = if tests.failures.is_empty() { tail(log, &why) } else { indented(tests.failures.concat()) };
        // A test program that was killed reports no failed test.
        Outcome { failed: tests.failed.max(1), failure: Some(report), ..outcome }
    }

    pub(super) fn summary(mut self, took: Duration) -> Result<(), Failed> {
        self.durations.sort();
        println!("\nslowest steps:");
        for (took, name) in self.durations.iter().rev().take(SLOWEST) {
            println!("{:>14}  {name}", duration(*took));
        }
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

fn counted_as_one(log: &Path, ended: Result<(), String>) -> Outcome {
    match ended {
        Ok(()) => Outcome { passed: 1, ..Outcome::default() },
        Err(why) => Outcome { failed: 1, failure: Some(tail(log, &why)), ..Outcome::default() },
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
#[cfg(unix)]
mod tests {
    use super::super::step::{Lane, Tool};
    use super::*;

    /// A committed checkout, and a target directory with the programs `shell` and `try`. `try NAME` fails if the file NAME exists.
    struct Place(PathBuf);

    impl Place {
        fn new(name: &str) -> Self {
            let place = Self(std::env::temp_dir().join(format!("d-engine-xtask-{}-{name}", std::process::id())));
            crate::package::empty(&place.0).unwrap();
            place.shell(
                r#"mkdir debug && ln -s /bin/sh debug/shell && git init checkout &&
                printf '#!/bin/sh\ncd ../..; printf $1 >>tried; test ! -e $1' >debug/try && chmod +x debug/try"#,
            );
            place.commit();
            place
        }

        fn shell(&self, script: &str) {
            assert!(process::succeeds(Command::new("sh").args(["-c", script]).current_dir(&self.0)), "{script}");
        }

        fn commit(&self) {
            self.shell("cd checkout && git add . && git -c user.name=a -c user.email=a commit --no-gpg-sign --allow-empty -m a");
        }

        fn start(&self, round: u16, resumes: bool) -> Result<Run, String> {
            Run::new(&self.0.join("checkout"), self.0.clone(), round, resumes)
        }

        /// Runs the prerequisite `try P` and then `lines`. Returns the names that were tried, and the passes and failures.
        fn verify(&self, round: u16, resumes: bool, lines: &'static [&'static str]) -> (String, u64, u64) {
            fs::write(self.0.join("tried"), "").unwrap();
            let mut run = self.start(round, resumes).unwrap();
            run.step(step("build", &[], None, &["try P"]), true);
            run.step(step("check", &["build"], None, lines), false);
            let (passed, failed) = (run.passed, run.failed);
            assert_eq!(run.summary(Duration::ZERO).is_ok(), failed == 0);
            (fs::read_to_string(self.0.join("tried")).unwrap(), passed, failed)
        }
    }

    impl Drop for Place {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn step(name: &'static str, needs: &'static [&str], tool: Option<Tool>, lines: &'static [&str]) -> &'static Step {
        Box::leak(Box::new(Step { name, lane: Lane::Soak, title: "", needs, tool, work: Work::Programs(lines) }))
    }

    #[test]
    fn a_program_that_fails_is_counted_and_reported_and_what_needs_it_is_skipped() {
        let place = Place::new("programs");
        let first = step("first", &[], None, &["try a", "shell -c it-is-broken", "try b"]);
        let second = step("second", &["first"], None, &["try a"]);
        let third = step("third", &[], None, &["try a"]);
        let fourth = step("fourth", &[], Some(Tool { name: "a tool", is_present: || false }), &["try a"]);

        let mut run = place.start(0, true).unwrap();
        [first, second, third, fourth].into_iter().for_each(|step| run.step(step, false));
        assert!(run.recorded("first: shell -c it-is-broken").unwrap().0.failure.unwrap().contains("not found"));
        assert_eq!((run.passed, run.failed, run.skipped), (3, 2, 1));
        assert!(run.notes[0].ends_with("first-1.log"));
        assert_eq!(run.notes[2], "FAILED fourth: it requires a tool; run .ci/install soak");
        assert!(run.summary(Duration::ZERO).is_err());
    }

    #[test]
    fn a_resumed_run_repeats_only_prerequisites() {
        let place = Place::new("resumed");
        assert_eq!(place.verify(0, false, &["try a"]), ("Pa".into(), 2, 0));
        place.shell(r#"printf '\n{"cut short' | tee -a verify/results-*"#);
        assert_eq!(place.verify(0, true, &["try a", "try {round}"]), ("P0".into(), 3, 0));
        assert_eq!(place.verify(0, true, &["try a", "try {round}"]), ("P".into(), 3, 0));
        assert_eq!(place.verify(1, true, &["try a", "try {round}"]), ("P1".into(), 3, 0));
    }

    #[test]
    fn a_failure_stays_on_record_until_the_tree_changes() {
        let place = Place::new("failure");
        place.shell("touch a");
        assert_eq!(place.verify(0, false, &["try a"]), ("Pa".into(), 1, 1));
        place.shell("rm a");
        assert_eq!(place.verify(0, false, &["try a"]), ("Pa".into(), 2, 0));
        assert_eq!(place.verify(0, true, &["try a", "try b"]), ("Pb".into(), 2, 1));
        place.shell("touch checkout/fix");
        place.commit();
        assert_eq!(place.verify(0, true, &["try a", "try b"]), ("Pab".into(), 3, 0));
    }

    #[test]
    fn nothing_is_recorded_or_resumed_on_an_edited_tree() {
        let place = Place::new("edited");
        place.verify(0, false, &["try a", "shell -c :>../../checkout/edit", "try b"]);
        assert!(place.start(0, true).is_err());
        place.shell("rm checkout/edit");
        assert_eq!(place.verify(0, true, &["try a", "try b"]), ("Pb".into(), 3, 0));
    }
}
