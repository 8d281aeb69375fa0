//! The report on all laws of a suite. It lists each finding once, with causes before their consequences.

use std::fmt::{self, Debug};

use d_engine_core::Error;

use crate::suite::law::{LawResult, Outcome, Violation, say};
use crate::suite::summary::Summary;

/// Collects the laws of one run.
#[derive(Default)]
pub(super) struct Report {
    held: usize,
    known_failures: usize,
    not_checked: usize,
    summary: Summary,
    broken: Vec<Finding>,
}

/// What is wrong, and the laws that have found it in the same words.
struct Finding {
    laws: Vec<&'static str>,
    violation: Violation,
}

impl Report {
    pub(super) fn add(&mut self, law: &'static str, result: LawResult) {
        self.summary.add(law, &result);
        match result {
            Ok(Outcome::Held) => self.held += 1,
            Ok(Outcome::NotChecked { .. }) => self.not_checked += 1,
            Ok(Outcome::KnownFailure { evidence }) => {
                self.known_failures += 1;
                say(&format!("law {law}: known failure: {evidence}"));
            }
            Err(violation) => match self.broken.iter_mut().find(|known| known.violation.parts() == violation.parts()) {
                Some(known) => known.laws.push(law),
                None => self.broken.push(Finding { laws: vec![law], violation }),
            },
        }
    }

    pub(super) fn is_broken(&self) -> bool {
        !self.broken.is_empty()
    }

    /// Prints the totals, and what was not checked.
    ///
    /// # Errors
    /// `Backend` with every broken law, after what is to be done if one cause is known for them.
    pub(super) fn finish(self, suite: &str, remedy: Option<&'static str>) -> Result<(), Error> {
        let broken: usize = self.broken.iter().map(|finding| finding.laws.len()).sum();
        let Self { held, not_checked, known_failures, .. } = self;
        let totals =
            format!("{held} passed, {broken} failed, {not_checked} not checked, {known_failures} known failures");
        say(&format!("{suite}: {totals}{}", self.summary.guarantees()));
        if self.broken.is_empty() { Ok(()) } else { Err(Error::backend(Broken { remedy, findings: self.broken })) }
    }
}

/// Several broken laws as one error.
struct Broken {
    remedy: Option<&'static str>,
    findings: Vec<Finding>,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(remedy) = self.remedy {
            write!(f, "\nlikely cause: {remedy}")?;
        }
        for Finding { laws, violation } in &self.findings {
            write!(f, "\nthe law `{}` failed{violation}", laws[0])?;
            if laws.len() > 1 {
                write!(f, "\n  also:     {}", laws[1..].join(", "))?;
            }
        }
        Ok(())
    }
}

impl Debug for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Broken {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::law::Why;

    #[test]
    fn every_finding_is_told_once_after_what_to_do() {
        let mut report = Report::default();
        report.add("one", Err(Why("it matters").violation("an entry", "a hole")));
        report.add("two", Err(Why("it matters, too").violation("an entry", "a hole")));
        let error = report.finish("test", Some("say so")).unwrap_err();
        let text = format!("{error:?}");
        assert_eq!(text.matches("a hole").count(), 1, "{text}");
        assert!(text.find("say so") < text.find("the law `one`") && text.contains("also:     two"), "{text}");
    }
}
