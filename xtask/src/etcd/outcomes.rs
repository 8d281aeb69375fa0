//! Reads test results and compares d-engine's with etcd's.

use std::collections::BTreeMap;

/// The tests of one run by name: none for a failure, else the output that both servers must agree on.
pub(super) type Outcomes = BTreeMap<String, Option<String>>;

/// A test that d-engine is known to fail, and why.
pub(super) type Left = (&'static str, &'static str);

/// The outcomes on both servers.
pub(super) struct Comparison(BTreeMap<String, Test>);

/// The output on each server, if the test passed there.
#[derive(Default)]
struct Test {
    etcd: Option<String>,
    ours: Option<String>,
}

impl Test {
    fn passes(&self) -> bool {
        self.etcd.is_some() && self.ours == self.etcd
    }

    fn fails(&self) -> bool {
        self.etcd.is_some() && self.ours != self.etcd
    }
}

impl Comparison {
    pub(super) fn new(etcd: Outcomes, ours: Outcomes) -> Self {
        let mut tests: BTreeMap<_, _> =
            etcd.into_iter().map(|(name, etcd)| (name, Test { etcd, ours: None })).collect();
        for (name, output) in ours {
            tests.entry(name).or_default().ours = output;
        }
        Self(tests)
    }

    /// How many tests there are, how many etcd passes, and how many of those d-engine passes.
    pub(super) fn counts(&self) -> [usize; 3] {
        let count = |counts: fn(&&Test) -> bool| self.0.values().filter(counts).count();
        [self.0.len(), count(|test| test.etcd.is_some()), count(|test| test.passes())]
    }

    /// Whether etcd passes most tests. A broken installation fails on both servers, and must not count as agreement.
    pub(super) fn has_reference(&self) -> bool {
        let [tests, etcd, _] = self.counts();
        2 * etcd > tests
    }

    /// The tests that only etcd passes and that `left` does not name.
    pub(super) fn failures(&self, left: &[Left]) -> Vec<String> {
        let failed = self.0.iter().filter(|(name, test)| test.fails() && reason(left, name).is_none());
        failed
            .map(|(name, test)| match (&test.etcd, &test.ours) {
                (Some(etcd), Some(ours)) => format!("{name}\n    etcd:     {etcd:?}\n    d-engine: {ours:?}"),
                _ => name.clone(),
            })
            .collect()
    }

    /// What the counts do not show.
    pub(super) fn notes(&self, left: &[Left]) -> Vec<String> {
        let note = |(name, test): (&String, &Test)| match reason(left, name) {
            _ if test.etcd.is_none() => Some(format!("etcd fails {name}")),
            Some(why) if test.fails() => Some(format!("left: {name}: {why}")),
            Some(_) => Some(format!("{name} passes, but is listed as left")),
            None => None,
        };
        self.0.iter().filter_map(note).collect()
    }
}

/// Joins the parts of a suite.
impl FromIterator<Self> for Comparison {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        Self(parts.into_iter().flat_map(|part| part.0).collect())
    }
}

fn reason(left: &[Left], name: &str) -> Option<&'static str> {
    left.iter().find(|(test, _)| *test == name).map(|(_, why)| *why)
}

/// Reads `pytest -v`. An error in a teardown follows the test's own line, and replaces it.
pub(super) fn pytest(output: &str) -> Outcomes {
    let outcome = |line: &str| {
        let (name, result) = line.strip_prefix("tests/")?.split_once("::")?.1.split_once(' ')?;
        (!result.starts_with("SKIPPED")).then(|| (name.to_owned(), result.starts_with("PASSED").then(String::new)))
    };
    output.lines().filter_map(outcome).collect()
}

/// Reads the output of Rust's test programs.
pub(super) fn libtest(output: &str) -> Outcomes {
    let outcome = |line: &str| {
        let (name, result) = line.strip_prefix("test ")?.split_once(" ... ")?;
        (!result.starts_with("ignored")).then(|| (name.to_owned(), (result == "ok").then(String::new)))
    };
    output.lines().filter_map(outcome).collect()
}

/// Reads commands, each on a line after `$ `, with what they printed. A command that comes again is numbered.
pub(super) fn transcript(output: &str) -> Outcomes {
    let mut seen = BTreeMap::new();
    let mut outcomes = Outcomes::new();
    for entry in format!("\n{}", output.trim_end()).split("\n$ ").skip(1) {
        let (command, printed) = entry.split_once('\n').unwrap_or((entry, ""));
        let name = match *seen.entry(command.to_owned()).and_modify(|times| *times += 1).or_insert(1) {
            1 => command.to_owned(),
            times => format!("{command} ({times})"),
        };
        outcomes.insert(name, Some(printed.to_owned()));
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compared(parse: fn(&str) -> Outcomes, etcd: &str, ours: &str) -> Comparison {
        Comparison::new(parse(etcd), parse(ours))
    }

    #[test]
    fn only_what_etcd_passes_and_no_reason_names_is_a_failure() {
        let etcd = "test a ... ok\ntest b ... ok\ntest c ... FAILED\ntest d ... ignored, slow\ntest unreached ... ok";
        let comparison = compared(libtest, etcd, "test a ... ok\ntest b ... FAILED\ntest c ... FAILED");
        assert_eq!(comparison.counts(), [4, 3, 1]);
        assert_eq!(comparison.failures(&[]), ["b", "unreached"]);
        assert_eq!(comparison.failures(&[("b", "why")]), ["unreached"]);
    }

    #[test]
    fn a_suite_that_is_broken_on_both_servers_proves_nothing() {
        assert!(!compared(pytest, "ImportError", "ImportError").has_reference());
        assert!(!compared(libtest, "test a ... FAILED", "test a ... FAILED").has_reference());
    }

    #[test]
    fn an_error_in_a_teardown_fails_the_test() {
        let passed = "tests/a.py::Kv::test_get PASSED [ 50%]\n";
        let ours = format!("{passed}tests/a.py::Kv::test_get ERROR [ 50%]\n");
        assert_eq!(compared(pytest, passed, &ours).failures(&[]), ["Kv::test_get"]);
    }

    #[test]
    fn each_run_of_a_command_must_print_the_same() {
        let comparison = compared(transcript, "$ get a\n1\n$ get a\n2\n", "$ get a\n1\n$ get a\n1\n");
        assert_eq!(comparison.counts(), [2, 2, 1]);
        assert!(comparison.failures(&[])[0].starts_with("get a (2)\n"));
    }
}
