//! The results of all runs, as text or JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::json;

use super::findings::Rule;
use super::trial::Run;

#[derive(Default)]
pub(super) struct Summary {
    pub(super) runs: Vec<Run>,
    /// The trials that this machine cannot run, and why.
    pub(super) skipped: Vec<String>,
    pub(super) why_skipped: Option<String>,
    pub(super) seconds: u64,
}

impl Summary {
    pub(super) fn failed(&self) -> usize {
        self.runs.iter().filter(|run| !run.violations.is_empty()).count()
    }

    /// The runs with each kind of violation.
    fn groups(&self) -> BTreeMap<(Rule, &'static str), Vec<String>> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for run in &self.runs {
            for violation in &run.violations {
                groups.entry((violation.rule, violation.what)).or_default().push(label(run));
            }
        }
        groups.values_mut().for_each(|labels| labels.sort());
        groups
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for ((rule, what), labels) in self.groups() {
            let _ = writeln!(text, "{rule:?}: {what} ({})\n    {}", labels.len(), labels.join("\n    "));
        }
        if let Some(why) = self.why_skipped.as_ref().filter(|_| !self.skipped.is_empty()) {
            let _ = writeln!(text, "{} trials were skipped, because {why}", self.skipped.len());
        }
        let limited = self.runs.iter().filter(|run| !run.limits.is_empty()).count();
        let (runs, failed, seconds) = (self.runs.len(), self.failed(), self.seconds);
        text + &format!("{runs} runs in {seconds} s: {failed} failed; the table of limits applied to {limited}\n")
    }

    pub(super) fn json(&self) -> String {
        let groups =
            self.groups().into_iter().map(|((rule, what), runs)| json!({ "rule": rule, "what": what, "runs": runs }));
        let summary = json!({
            "ok": self.failed() == 0,
            "runs": self.runs.len(),
            "failed": self.failed(),
            "skipped": self.skipped,
            "why_skipped": self.why_skipped,
            "seconds": self.seconds,
            "violations": groups.collect::<Vec<_>>(),
            "results": self.runs,
        });
        summary.to_string()
    }
}

/// What is printed when a run ends. `again` is the command that repeats it.
pub(super) fn progress(run: &Run, again: &str) -> String {
    let verdict = if run.violations.is_empty() { "ok" } else { "FAILED" };
    let outcome = run.outcome.map_or("untested".to_owned(), |outcome| format!("{outcome:?}").to_lowercase());
    let mut text = format!("{verdict:6} {}: {outcome} after {} s", label(run), run.seconds);
    for violation in &run.violations {
        let _ = write!(text, "\n    {:?}: {}: {}", violation.rule, violation.what, violation.detail);
    }
    if let Some(directory) = &run.directory {
        let _ = write!(text, "\n    logs and files: {directory}\n    to repeat it: {again}");
    }
    text
}

fn label(run: &Run) -> String {
    let engine = run.engine.as_ref().map(|engine| format!(" on {engine}")).unwrap_or_default();
    format!("{}{engine}, repair {}", run.trial, run.repair)
}
