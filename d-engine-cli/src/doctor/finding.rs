//! The result of one check: the verdict, the actual and expected values, and the remedy.

use std::fmt::Display;

use serde::Serialize;

/// How bad it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Ok,
    /// Nothing wrong was found, but not everything was checked.
    Unknown,
    /// Nothing fails now; it may later, or with the next failure elsewhere.
    Warning,
    /// Something fails, or is about to.
    Problem,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Problem => "problem",
        }
    }
}

/// The result of a check, for the whole cluster or for some nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) verdict: Verdict,
    pub(super) check: &'static str,
    /// The nodes that it is about; none: the whole cluster, or this machine.
    pub(super) nodes: Vec<u64>,
    pub(super) found: String,
    pub(super) expected: Option<String>,
    /// What to do, in words.
    pub(super) advice: Option<String>,
    /// The command for that.
    pub(super) next: Option<String>,
}

impl Finding {
    fn new(verdict: Verdict, check: &'static str, found: impl Display) -> Self {
        let found = found.to_string();
        Self { verdict, check, nodes: Vec::new(), found, expected: None, advice: None, next: None }
    }

    pub(super) fn ok(check: &'static str, found: impl Display) -> Self {
        Self::new(Verdict::Ok, check, found)
    }

    pub(super) fn unknown(check: &'static str, found: impl Display) -> Self {
        Self::new(Verdict::Unknown, check, found)
    }

    pub(super) fn warning(check: &'static str, found: impl Display) -> Self {
        Self::new(Verdict::Warning, check, found)
    }

    pub(super) fn problem(check: &'static str, found: impl Display) -> Self {
        Self::new(Verdict::Problem, check, found)
    }

    /// A problem if it is so, else a warning.
    pub(super) fn problem_if(is_problem: bool, check: &'static str, found: impl Display) -> Self {
        Self::new(if is_problem { Verdict::Problem } else { Verdict::Warning }, check, found)
    }

    pub(super) fn of(mut self, nodes: impl IntoIterator<Item = u64>) -> Self {
        self.nodes = nodes.into_iter().collect();
        self
    }

    pub(super) fn expected(mut self, expected: impl Display) -> Self {
        self.expected = Some(expected.to_string());
        self
    }

    pub(super) fn advice(mut self, advice: impl Display) -> Self {
        self.advice = Some(advice.to_string());
        self
    }

    pub(super) fn next(mut self, command: impl Display) -> Self {
        self.next = Some(command.to_string());
        self
    }

    /// Its lines in a table of verdict, check and finding.
    pub(super) fn rows(&self) -> Vec<Vec<String>> {
        let expected = self.expected.iter().map(|expected| format!("expected: {expected}"));
        let next = self.next.iter().map(|next| format!("try: {next}"));
        let more = expected.chain(self.advice.clone()).chain(next);
        let first = [self.verdict.name(), self.check, &self.found].map(str::to_owned).to_vec();
        [first].into_iter().chain(more.map(|line| vec![String::new(), String::new(), line])).collect()
    }

    /// Its line for scripts.
    pub(super) fn fields(&self) -> Vec<String> {
        let nodes: Vec<String> = self.nodes.iter().map(u64::to_string).collect();
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let ends = [text(&self.expected), text(&self.advice), text(&self.next)];
        let first = [self.verdict.name().to_owned(), self.check.to_owned(), nodes.join(","), self.found.clone()];
        first.into_iter().chain(ends).collect()
    }
}

/// `node 2`, `nodes 1 and 3`, `nodes 1, 2 and 3`.
pub(super) fn named(nodes: &[u64]) -> String {
    let numbers: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match &numbers[..] {
        [one] => format!("node {one}"),
        [first @ .., last] => format!("nodes {} and {last}", first.join(", ")),
        [] => "no node".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_says_what_was_expected_and_what_to_do_below_it() {
        let finding = Finding::warning("memory", "90 %").expected("75 %").advice("give it more:").next("free -h");
        let lines: Vec<String> = finding.rows().iter().map(|row| row.join("|")).collect();
        assert_eq!(lines, ["warning|memory|90 %", "||expected: 75 %", "||give it more:", "||try: free -h"]);
        assert_eq!(Finding::ok("memory", "fine").rows().len(), 1);
    }

    #[test]
    fn nodes_are_named_in_a_sentence() {
        assert_eq!([&[2][..], &[1, 3], &[1, 2, 3]].map(named), ["node 2", "nodes 1 and 3", "nodes 1, 2 and 3"]);
    }
}
