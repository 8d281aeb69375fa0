//! The jobs that a child runs, and how its parent receives the result.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::Duration;

use crate::crash::process::{Child, FIELD, SILENCE_MAX, Said, report_progress, say_to_parent, wait_for_word};
use crate::crash::redirect;
use crate::crash::subject::{History, Style, Subject};
use crate::crash::{damage, failed_calls, failed_methods, full_disk, largest, raced, torn};
use crate::reopen::open_patiently;
use crate::suite::law::{LawResult, Outcome, Violation, Why};

/// Does the job of this process, if it has one for this subject; ends the process then.
pub(crate) async fn run_job<S: Subject>(root: &S, job: &[OsString]) {
    let job: Vec<&str> = job.iter().filter_map(|field| field.to_str()).collect();
    let [task, name, dir, arguments @ ..] = &job[..] else { return };
    if *name != S::NAME {
        return;
    }
    let dir = Path::new(dir);
    match (*task, arguments) {
        ("write", [seed, phases]) => write(root, dir, number(seed), Workload::Phases(phases)).await,
        ("raced", [seed]) => write(root, dir, number(seed), Workload::Raced).await,
        ("largest", [seed]) => write(root, dir, number(seed), Workload::Largest).await,
        ("damage", []) => answer(damage::judge(root, false).await),
        ("damage below", []) => answer(damage::judge(root, true).await),
        ("torn", [seed]) => answer(torn::judge(root, dir, number(seed)).await),
        ("full disk", []) => answer(full_disk::judge(root, dir).await),
        ("tour", [calls, is_target]) => failed_methods::tour::run(root, dir, number(calls), *is_target == "true").await,
        ("failed calls", [seed]) => failed_calls::write_until_failure(root, dir, number(seed)).await,
        _ => say_to_parent(&["failed", "the child process received an unknown job"]),
    }
    std::process::exit(0);
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_default()
}

enum Workload<'a> {
    Phases(&'a str),
    Raced,
    Largest,
}

/// Opens the store, reports its state, and runs the workload.
async fn write<S: Subject>(root: &S, dir: &Path, seed: u64, workload: Workload<'_>) {
    let Some(subject) = root.at(dir) else { return };
    if let Some(link) = redirect::link() {
        say_to_parent(&["link", &link.to_string_lossy()]);
    }
    let store = match open_patiently(|| subject.open()).await {
        Ok(store) => store,
        Err(error) => return say_to_parent(&["failed", &format!("failed to open the store: {error}")]),
    };
    let state = match subject.read(&store).await {
        Ok(state) => state,
        Err(unreadable) => return say_to_parent(&["failed", &unreadable.describe()]),
    };
    say_to_parent(&["open", &subject.describe(&state)]);
    let written = match workload {
        Workload::Phases(phases) => return write_phases(&subject, &store, state, seed, phases).await,
        Workload::Raced => raced::write(&subject, &store, state, seed).await,
        Workload::Largest => largest::write(&subject, &store, &state).await,
    };
    if let Err(violation) = written {
        let (expected, found) = violation.parts();
        say_to_parent(&["failed", &format!("expected that {expected}, but found {found}")]);
    }
}

/// Writes a history, and reports each call after which everything is durable.
async fn write_phases<S: Subject>(subject: &S, store: &S::Store, state: S::State, seed: u64, phases: &str) {
    let mut history = History::new(subject, state, seed, subject.writes_are_durable(store));
    for phase in phases.split(',') {
        let Some((style, calls)) = phase.split_once(':') else { return };
        let Some(style) = Style::of(style) else { return };
        for _ in 0..number(calls) {
            let (call, durable) = history.step(style);
            if let Err(error) = subject.run(store, call.clone()).await {
                return say_to_parent(&["failed", &format!("call {} failed: {error}", history.calls)]);
            }
            if durable {
                history.settle();
                say_to_parent(&["durable", &history.calls.to_string()]);
            }
        }
        say_to_parent(&["end"]);
        wait_for_word();
    }
}

/// The law that this process is to check, if it is one of the suite.
pub(crate) fn law_of<'a>(job: &'a [OsString], suite: &str) -> Option<&'a str> {
    match job {
        [task, of, law] if task == "law" && of == suite => law.to_str(),
        _ => None,
    }
}

/// Tells the parent how a law came out that was judged in this process.
pub(crate) fn answer(result: LawResult) {
    match result {
        Ok(Outcome::Held) => say_to_parent(&["held"]),
        Ok(Outcome::NotChecked { why }) => say_to_parent(&["not checked", &why]),
        Ok(Outcome::KnownFailure { .. }) => unreachable!("only the parent process reports known failures"),
        Err(violation) => {
            let (expected, found) = violation.parts();
            say_to_parent(&["broken", expected, found]);
        }
    }
}

/// Has a law judged in another process, where a hang, an abort or a signal is a finding and not the end of the tests.
pub(crate) fn judged_elsewhere(child: &Child, why: Why, job: &[&OsStr]) -> LawResult {
    judged_within(child, why, job, SILENCE_MAX)
}

/// The same for a process that may say nothing for as long as told.
pub(crate) fn judged_within(child: &Child, why: Why, job: &[&OsStr], silence_max: Duration) -> LawResult {
    let mut process = child.start(why, job, &[])?;
    let mut doing = String::from("starting the test");
    loop {
        let said = process
            .listen(silence_max)
            .map_err(|error| d_engine_core::Error::io("reading the output of the child process", error));
        match why.ok("reading the output of the child process", said)? {
            Said::Line(line) => {
                let fields: Vec<&str> = line.split(FIELD).collect();
                match fields[..] {
                    ["held"] => return Ok(Outcome::Held),
                    ["not checked", reason] => return Ok(Outcome::NotChecked { why: reason.to_owned() }),
                    ["broken", expected, found] => return Err(why.violation(expected, found)),
                    ["doing", what] => {
                        report_progress(what);
                        doing = what.to_owned();
                    }
                    _ => return Err(unexpected(why, &doing, line)),
                }
            }
            Said::Nothing => {
                let found = format!("no output for {} s", silence_max.as_secs());
                return Err(why.violation(format!("the store does not hang while the suite is {doing}"), found));
            }
            Said::End => return Err(unexpected(why, &doing, process.cause_of_death())),
        }
    }
}

fn unexpected(why: Why, doing: &str, found: String) -> Violation {
    why.violation(format!("the store does not crash while the suite is {doing}"), found)
}

/// Says what comes next, so that the parent knows where the process was if it does not come back.
pub(crate) fn announce(doing: &str) {
    say_to_parent(&["doing", doing]);
}
