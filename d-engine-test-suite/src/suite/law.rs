//! The result of checking a law: held, not checked, known failure, or a violation in words for the adaptor's author.

use std::any::Any;
use std::fmt::{self, Debug};
use std::future::{Future, poll_fn};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::Poll;

use d_engine_core::Error;

use super::show::Show;

/// The result of checking a law.
pub type LawResult = Result<Outcome, Violation>;

/// The outcome of a law that does not fail the test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The law was checked and holds.
    Held,
    /// The law could not be checked, so it is unknown whether it holds.
    NotChecked {
        /// The reason why it could not be checked.
        why: String,
    },
    /// The law is broken, and the builder lists it as a known failure.
    KnownFailure {
        /// The builder's explanation of the failure.
        evidence: String,
    },
}

/// A broken law, described for the author of the adaptor.
#[derive(Clone)]
pub struct Violation {
    expected: String,
    found: String,
    why: &'static str,
    /// What to do, where the suite can tell.
    remedy: Option<&'static str>,
    /// Further lines of the message, with their labels.
    notes: Vec<(&'static str, String)>,
}

impl Violation {
    pub(crate) fn with_remedy(mut self, remedy: Option<&'static str>) -> Self {
        self.remedy = remedy;
        self
    }

    pub(crate) fn with_note(mut self, label: &'static str, text: impl Into<String>) -> Self {
        self.notes.push((label, text.into()));
        self
    }

    /// What was expected, and what was found.
    pub(crate) fn parts(&self) -> (&str, &str) {
        (&self.expected, &self.found)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n  expected: {}\n  found:    {}\n  why:      {}", self.expected, self.found, self.why)?;
        for (label, text) in &self.notes {
            write!(f, "\n  {:<10}{text}", format!("{label}:"))?;
        }
        self.remedy.map_or(Ok(()), |remedy| write!(f, "\n  fix:      {remedy}"))
    }
}

/// Prints the same text as `Display`, because failing tests print errors with `Debug`.
impl Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Violation {}

/// The reason of a law, through which its checks are made, so that every violation can name it.
#[derive(Clone, Copy)]
pub(crate) struct Why(pub(crate) &'static str);

impl Why {
    pub(crate) fn violation(self, expected: impl Into<String>, found: impl Into<String>) -> Violation {
        Violation { expected: expected.into(), found: found.into(), why: self.0, remedy: None, notes: Vec::new() }
    }

    pub(crate) fn equal<T: PartialEq + Show>(self, what: &str, found: T, expected: T) -> Result<(), Violation> {
        if found == expected {
            return Ok(());
        }
        let (found, expected) = found.show_difference(&expected);
        let found = if found == expected { format!("{found}, but with different bytes") } else { found };
        Err(self.violation(format!("{what} is {expected}"), found))
    }

    pub(crate) fn holds(self, expected: &str, condition: bool, found: impl Into<String>) -> Result<(), Violation> {
        if condition { Ok(()) } else { Err(self.violation(expected, found)) }
    }

    /// The value of a call that must succeed.
    pub(crate) fn ok<T>(self, doing: &str, result: Result<T, Error>) -> Result<T, Violation> {
        result.map_err(|error| self.violation(format!("{doing} succeeds"), format!("the error \"{error}\"")))
    }

    /// A call that must fail, in one of the ways that `accepted` names.
    pub(crate) fn refused<T>(
        self,
        doing: &str,
        result: Result<T, Error>,
        wanted: &str,
        accepted: impl Fn(&Error) -> bool,
    ) -> Result<(), Violation> {
        match result {
            Err(error) if accepted(&error) => Ok(()),
            Err(error) => {
                Err(self.violation(format!("{doing} is rejected with {wanted}"), format!("the error \"{error}\"")))
            }
            Ok(_) => Err(self.violation(format!("{doing} is rejected with {wanted}"), "the call succeeded")),
        }
    }
}

/// Why a check ends before its law has held, for `?`.
pub(crate) enum Early {
    Unchecked(Outcome),
    Broken(Violation),
}

impl From<Violation> for Early {
    fn from(violation: Violation) -> Self {
        Self::Broken(violation)
    }
}

impl From<LawResult> for Early {
    fn from(result: LawResult) -> Self {
        result.map_or_else(Self::Broken, Self::Unchecked)
    }
}

impl Early {
    pub(crate) fn into_result(self) -> LawResult {
        match self {
            Self::Unchecked(outcome) => Ok(outcome),
            Self::Broken(violation) => Err(violation),
        }
    }
}

pub(crate) fn held<E>() -> Result<Outcome, E> {
    Ok(Outcome::Held)
}

pub(crate) fn not_checked<E>(why: impl Into<String>) -> Result<Outcome, E> {
    Ok(Outcome::NotChecked { why: why.into() })
}

/// The outcome of a law that needs `what`, which this machine lacks; `remedy` says how to get it. With `CI` set and as root it
/// is a violation, so that CI leaves nothing out unnoticed.
pub(crate) fn missing<E: From<Violation>>(why: Why, what: &str, remedy: &str) -> Result<Outcome, E> {
    if cfg!(windows) {
        return not_checked("this law requires Linux");
    }
    let ci = std::env::var("CI").is_ok_and(|ci| ci == "true" || ci == "1");
    if ci && crate::crash::os::is_root() {
        let expected =
            format!("this law can run here (laws cannot be skipped when the tests run as root with CI set); {remedy}");
        return Err(why.violation(expected, what).into());
    }
    not_checked(format!("{what}; {remedy}"))
}

/// A broken law that the builder knows of does not fail; it is printed for what it is.
pub(crate) fn weigh(law: &str, known: &[(&str, &str)], result: LawResult) -> LawResult {
    match (result, known.iter().find(|(name, _)| *name == law)) {
        (Err(violation), Some((_, evidence))) => {
            let (expected, found) = violation.parts();
            Ok(Outcome::KnownFailure { evidence: format!("{evidence} (expected: {expected}; found: {found})") })
        }
        (result, _) => result,
    }
}

/// Runs one law as the body of a `#[test]`, on a new runtime.
///
/// # Panics
/// Panics if the law is broken.
pub fn run_as_test(law: &str, check: Pin<Box<dyn Future<Output = LawResult> + '_>>) {
    conclude(law, on_a_runtime(check));
}

/// Panics if the law is broken, and prints any other outcome except that it held.
pub(crate) fn conclude(law: &str, result: LawResult) {
    match result {
        Ok(Outcome::Held) => {}
        Ok(Outcome::NotChecked { why }) => say(&format!("law {law}: NOT CHECKED: {why}")),
        Ok(Outcome::KnownFailure { evidence }) => say(&format!("law {law}: known failure: {evidence}")),
        Err(violation) => panic!("the law `{law}` failed{violation}"),
    }
}

/// Waits for a future; a panic in it is a broken law and ends no other.
pub(crate) async fn unwinding<T>(future: impl Future<Output = T>) -> Result<T, Violation> {
    let mut future = pin!(future);
    poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
        polled.map_or_else(|panic| Poll::Ready(Err(panicked(&*panic))), |poll| poll.map(Ok))
    })
    .await
}

/// What a panic says about the store. Its place was printed when it happened.
pub(crate) fn panicked(panic: &(dyn Any + Send)) -> Violation {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    let why = Why("a panic in the storage layer stops the node and is harder to diagnose than an error");
    why.violation(
        "the call returns a result or an error without panicking",
        format!("a panic: {}", text.unwrap_or("no message")),
    )
}

/// Waits for a future on a new runtime. Boxed, so that the runtime is compiled once and not for each law.
pub(crate) fn on_a_runtime<T>(future: Pin<Box<dyn Future<Output = T> + '_>>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("cannot start the test's async runtime");
    runtime.block_on(future)
}

/// Written to the stream itself: the test harness hides what passing tests print with macros, and a law that was not
/// checked must not look like one that held.
pub(crate) fn say(line: &str) {
    // A closed stream is no reason to fail a law.
    let _ = writeln!(std::io::stderr().lock(), "{line}");
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: &[(&str, &str)] = &[("a law", "seen with strace")];

    #[test]
    fn a_known_failure_is_neither_held_nor_broken() {
        let broken = || Err(Why("it matters").violation("one", "two"));
        let evidence = "seen with strace (expected: one; found: two)".to_owned();
        assert_eq!(weigh("a law", KNOWN, broken()).unwrap(), Outcome::KnownFailure { evidence });
        assert!(weigh("another law", KNOWN, broken()).is_err());
        assert_eq!(weigh("a law", KNOWN, held()).unwrap(), Outcome::Held);
    }
}
