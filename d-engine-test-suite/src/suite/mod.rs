//! The shared runner of the law suites: runs a law as a `#[test]`, all laws in one call, or a law in another process.
//!
//! A suite is its laws, its builder trait and its name, which [`Suite`] brings together.

pub(crate) mod diagnosis;
pub(crate) mod durable;
pub(crate) mod law;
mod macros;
mod report;
pub(crate) mod show;
mod summary;
pub(crate) mod turns;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use d_engine_core::Error;
use d_engine_core::sync::lock;
use law::{LawResult, Outcome, conclude, not_checked, on_a_runtime, panicked, say, unwinding, weigh};
pub(crate) use macros::{__laws, shared_builder_methods};
use report::Report;
use summary::{Summary, is_server_law};
use turns::Shared;

use crate::crash::process::{Child, is_child, job};
use crate::{crash, performance};

/// A law suite for the stores that `B` opens.
#[allow(async_fn_in_trait, reason = "only this crate implements and calls it")]
pub trait Suite<B: Sync> {
    /// The name in reports, and in the jobs of other processes.
    const NAME: &'static str;

    /// The laws that are newer than an adaptor's `except` list may be, and therefore pass if they cannot be checked.
    const ADDED_LAWS: &'static [&'static str];

    /// Every law, in the order of the report.
    fn laws() -> Vec<Law<B>>;

    /// The builder's known failures.
    fn known_failures(builder: &B) -> &'static [(&'static str, &'static str)];

    /// What to do about a broken law, if one cause is found that the builder has not said.
    async fn remedy(builder: &B) -> Option<&'static str>;

    /// Does what another process has asked of this one for a law of crashes, and ends the process then; returns if the
    /// job is another suite's.
    async fn run_job(builder: &B, job: &[OsString]);

    /// The time that a new store takes for `n` writes.
    async fn time_writes(builder: &B, n: u64) -> Result<Duration, Error>;
}

/// The laws that follow the basic ones. Once a law has failed, they would only find the same fault in a more complex case.
const SEARCHES: [&str; 6] = [
    "random_histories_match_the_model",
    "sizes_up_to_the_limits_are_stored",
    "scans_cross_pages_with_any_keys",
    "reclaiming_space_changes_nothing",
    "a_checkpoint_keeps_its_contents",
    "concurrent_calls_match_the_model",
];

/// Laws that are checked at the same time. They wait for other processes and for disks more than they compute.
const AT_ONCE: usize = 6;

/// A law under way.
type Check<'a> = Pin<Box<dyn Future<Output = LawResult> + 'a>>;

/// One law of a suite.
pub struct Law<B> {
    pub(crate) name: &'static str,
    /// Whether it shares no directory with other laws, so that several can be checked at the same time.
    pub(crate) is_isolated: bool,
    pub(crate) check: for<'a> fn(&'a B, &'a Child) -> Check<'a>,
}

async fn check_by_name<S: Suite<B>, B: Sync>(name: &str, builder: &B, child: &Child) -> LawResult {
    match S::laws().into_iter().find(|law| law.name == name) {
        Some(law) => (law.check)(builder, child).await,
        None => not_checked("this version of the suite does not implement the law"),
    }
}

/// The results so far of each module of tests.
static SUMMARIES: Mutex<BTreeMap<String, Summary>> = Mutex::new(BTreeMap::new());

/// Records the laws that the module with that path ignores, so that its summary does not wait for them.
pub fn note_exceptions(module_path: &str, exceptions: &[(&str, &'static str)]) {
    let mut summaries = lock(&SUMMARIES);
    let summary = summaries.entry(module_path.to_owned()).or_default();
    exceptions.iter().for_each(|(law, reason)| summary.add_exception(law, reason));
}

/// Checks one law as the body of a `#[test]` in the module with that path. The test also passes if the law was not checked or is
/// a known failure.
pub fn check_law<S: Suite<B>, B: Sync>(name: &str, module_path: &str, builder: fn() -> B) {
    conclude(name, summarized::<S, B>(name, module_path, builder));
}

/// Like [`check_law`], but the test passes only if the law holds.
///
/// # Panics
/// Panics if the law is broken or was not checked.
pub fn check_law_strictly<S: Suite<B>, B: Sync>(name: &str, module_path: &str, builder: fn() -> B) {
    let fix = "remove the cause, or add the law to the macro's `except` list, which marks its test as ignored";
    // An `except` list stays valid after an upgrade. It may lack the newer laws, and the power cuts for which a server crashes.
    let is_added = S::ADDED_LAWS.contains(&name) || is_server_law(name);
    match summarized::<S, B>(name, module_path, builder) {
        Ok(Outcome::NotChecked { why }) if !is_added && why != crash::ONLY_KILLED => {
            panic!("the law `{name}` was not checked: {why}\n  fix: {fix}")
        }
        Ok(Outcome::KnownFailure { evidence }) => panic!("the law `{name}` is known to fail: {evidence}\n  fix: {fix}"),
        result => conclude(name, result),
    }
}

/// Checks one law, and prints the module's summary if it was the last.
fn summarized<S: Suite<B>, B: Sync>(name: &str, module_path: &str, builder: fn() -> B) -> LawResult {
    let result = result_of::<S, B>(name, module_path, builder);
    let mut summaries = lock(&SUMMARIES);
    let summary = summaries.entry(module_path.to_owned()).or_default();
    summary.add(name, &result);
    if S::laws().iter().all(|law| summary.has(law.name)) {
        let sample = "\n  D_ENGINE_TEST_SUITE_QUICK is set, so the laws tried only a sample of their cases";
        let caveat = if crate::model::is_quick() { sample } else { "" };
        say(&format!("{module_path}: {}{}{caveat}", summary.totals(), summary.guarantees()));
    }
    result
}

/// Checks one law, and adds a remedy to a violation if the suite can find one.
fn result_of<S: Suite<B>, B: Sync>(name: &str, module_path: &str, builder: fn() -> B) -> LawResult {
    on_a_runtime(Box::pin(async {
        let _turn = Shared::wait();
        let (builder, child) = (builder(), Child::of(module_path));
        let result = unwinding(check_by_name::<S, B>(name, &builder, &child)).await.and_then(|result| result);
        match weigh(name, S::known_failures(&builder), result) {
            // No basic law disturbs the server, so none would explain such a failure.
            Err(mut violation) if !is_server_law(name) => {
                // A law that crashes the server has given up its share.
                let _turn = Shared::wait();
                if let Some(simpler) = simplest_failure::<S, B>(name, &builder).await {
                    violation =
                        violation.with_note("see", format!("the simpler law `{simpler}` fails too; start there"));
                }
                Err(violation.with_remedy(S::remedy(&builder).await))
            }
            outcome => outcome,
        }
    }))
}

/// Returns the first basic law that precedes `name` and fails. The test harness runs the laws in alphabetical order instead.
async fn simplest_failure<S: Suite<B>, B: Sync>(name: &str, builder: &B) -> Option<&'static str> {
    for law in S::laws().into_iter().take_while(|law| law.name != name && !SEARCHES.contains(&law.name)) {
        let result = unwinding((law.check)(builder, &Child::none())).await.and_then(|result| result);
        if weigh(law.name, S::known_failures(builder), result).is_err() {
            return Some(law.name);
        }
    }
    None
}

/// The body of the `#[test]` that other tests run as another process; does nothing among them.
pub fn run_child<S: Suite<B>, B: Sync>(builder: fn() -> B) {
    if is_child() {
        let builder = builder();
        let job = job().unwrap_or_default();
        on_a_runtime(Box::pin(do_job::<S, B>(&builder, &job)));
    }
}

/// Does what this process was started for, and ends it then; returns if the job is another suite's.
async fn do_job<S: Suite<B>, B: Sync>(builder: &B, job: &[OsString]) {
    if let Some(law) = crash::law_of(job, S::NAME) {
        crash::answer(check_by_name::<S, B>(law, builder, &Child::of_this_test()).await);
        std::process::exit(0);
    }
    S::run_job(builder, job).await;
}

/// Checks every law, or does the job of this process if it is the child of another that does.
pub(crate) async fn run_all<S: Suite<B>, B: Sync>(builder: B) -> Result<(), Error> {
    if let Some(job) = job() {
        do_job::<S, B>(&builder, &job).await;
        return Ok(());
    }
    run_all_with::<S, B>(builder, &Child::of_this_test()).await
}

/// Checks every law, with `child` as the test to run as another process.
pub(crate) async fn run_all_with<S: Suite<B>, B: Sync>(builder: B, child: &Child) -> Result<(), Error> {
    let known = S::known_failures(&builder);
    let (isolated, others): (Vec<_>, Vec<_>) = S::laws().into_iter().partition(|law| law.is_isolated);
    let mut report = Report::default();
    for law in others {
        if report.is_broken() && SEARCHES.contains(&law.name) {
            report.add(law.name, not_checked("a simpler law has failed"));
            continue;
        }
        let _turn = Shared::wait();
        let result = unwinding((law.check)(&builder, child)).await.and_then(|result| result);
        report.add(law.name, weigh(law.name, known, result));
    }
    let results = check_in_parallel(&isolated, |law| {
        let _turn = Shared::wait();
        on_a_runtime((law.check)(&builder, child))
    });
    for (law, result) in isolated.iter().zip(results) {
        report.add(law.name, weigh(law.name, known, result));
    }
    let _turn = Shared::wait();
    let remedy = if report.is_broken() { S::remedy(&builder).await } else { None };
    report.finish(S::NAME, remedy)
}

/// Checks laws that share nothing, several at a time; the results are in the order of the laws.
fn check_in_parallel<L: Sync>(laws: &[L], check: impl Fn(&L) -> LawResult + Sync) -> Vec<LawResult> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    let work = || loop {
        let at = next.fetch_add(1, Ordering::Relaxed);
        let Some(law) = laws.get(at) else { return };
        let result = catch_unwind(AssertUnwindSafe(|| check(law))).unwrap_or_else(|panic| Err(panicked(&*panic)));
        results.lock().expect("lock poisoned").insert(at, result);
    };
    std::thread::scope(|scope| (0..AT_ONCE).for_each(|_| drop(scope.spawn(work))));
    results.into_inner().expect("lock poisoned").into_values().collect()
}

/// The timed checks as the body of a `#[test]`.
///
/// # Panics
/// If the store is slower than the published limits, or fails.
pub fn check_performance<S: Suite<B>, B: Sync>(builder: fn() -> B) {
    let _turn = Shared::wait();
    let checked = on_a_runtime(Box::pin(async { run_performance::<S, B>(builder()).await }));
    checked.unwrap_or_else(|error| panic!("{error}"));
}

pub(crate) async fn run_performance<S: Suite<B>, B: Sync>(builder: B) -> Result<(), Error> {
    let builder = &builder;
    performance::check(S::NAME, |n| S::time_writes(builder, n)).await
}

#[cfg(test)]
mod tests {
    use super::law::held;
    use super::*;

    #[test]
    fn a_panic_breaks_its_own_law_and_the_others_are_checked() {
        let laws: [fn() -> LawResult; 3] = [held, || panic!("in the store"), || not_checked("no tool")];
        let results = check_in_parallel(&laws, |check| check());
        let [Ok(Outcome::Held), Err(violation), Ok(Outcome::NotChecked { .. })] = &results[..] else {
            panic!("{results:?}");
        };
        assert!(violation.to_string().contains("in the store"), "{violation}");
    }
}
