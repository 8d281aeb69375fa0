//! Laws that find panics and incompatible changes in an application. [`app_tests!`](crate::app_tests) runs them as tests.
//!
//! The laws build a log from generated commands, with timers and with an upgrade to each version in turn. They apply it to the real state
//! machine, and check the result, rows, events and timers of each command. If every replica runs the application
//! ([`App::RUNS_ON_LEADER`]), they also check that it is deterministic. They cannot find a fault in code that the generated commands
//! do not reach.

mod effects;
mod formats;
mod names;
mod recording;
mod replica;

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::{App, codec};
use effects::{Target, Trace, first_difference};
use replica::{Action, Replica, Step};

/// The random number generator that a generator of commands receives.
pub use fastrand::Rng;

/// Generated commands for each version.
const COMMANDS: usize = 200;
/// How often a log that gave two results is run to find the cause.
const SAMPLES: usize = 32;
/// Names the directory through which a law and its second process exchange the log and the trace.
const EXCHANGE: &str = "APP_LAWS_EXCHANGE";

/// Defines one test for each of the [`Laws`](crate::app::laws::Laws) of an application, in a module named `app_laws`.
///
/// The second argument returns a random command. Draw names and ids from a small set, so that commands affect each other.
///
/// The recordings are in the directory `recordings`, next to the package's `Cargo.toml`; a third argument, `recordings = "PATH"`, selects
/// another. Run the tests with `APP_LAWS_RECORD=1` to write the recording of the current version, and commit it.
/// `APP_LAWS_SEED` selects other commands.
#[macro_export]
macro_rules! app_tests {
    ($app:ty, $generate:expr $(,)?) => {
        $crate::app_tests!($app, $generate, recordings = "recordings");
    };
    ($app:ty, $generate:expr, recordings = $recordings:literal $(,)?) => {
        #[cfg(test)]
        fn app_laws() -> $crate::app::laws::Laws<$app> {
            $crate::app::laws::Laws::new($generate)
        }

        #[cfg(test)]
        mod app_laws {
            type Checked = ::std::result::Result<(), $crate::app::laws::Violation>;

            #[test]
            fn values_decode_and_nothing_panics() -> Checked {
                super::app_laws().values_decode_and_nothing_panics()
            }

            #[test]
            fn replicas_agree() -> Checked {
                super::app_laws().replicas_agree(concat!(module_path!(), "::replicas_agree"))
            }

            #[test]
            fn chunks_and_snapshots_change_nothing() -> Checked {
                super::app_laws().chunks_and_snapshots_change_nothing()
            }

            #[test]
            fn retries_and_errors_change_nothing() -> Checked {
                super::app_laws().retries_and_errors_change_nothing()
            }

            #[test]
            fn recorded_versions_are_compatible() -> Checked {
                let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/", $recordings);
                if ::std::env::var_os("APP_LAWS_RECORD").is_some_and(|value| value == "1") {
                    super::app_laws().record(directory)?;
                }
                super::app_laws().recorded_versions_are_compatible(directory)
            }
        }
    };
}

/// The laws of the application `A`. Each method checks one law, and fails with a [`Violation`] that names the command and the cause.
pub struct Laws<A: App> {
    generate: Box<Generate<A>>,
    seed: u64,
}

type Generate<A> = dyn Fn(&mut Rng) -> <A as App>::Command;

impl<A: App> Laws<A> {
    /// Creates the laws from a generator of commands. The seed is the environment variable `APP_LAWS_SEED`, or 1.
    ///
    /// # Panics
    /// Panics if `APP_LAWS_SEED` is not a number.
    pub fn new(generate: impl Fn(&mut Rng) -> A::Command + 'static) -> Self {
        let seed = std::env::var("APP_LAWS_SEED").map_or(Ok(1), |seed| seed.trim().parse());
        Self { generate: Box::new(generate), seed: seed.expect("APP_LAWS_SEED must be a whole number") }
    }

    /// Checks that no command panics, that clients can decode all results and events, and that at least one command succeeds.
    pub fn values_decode_and_nothing_panics(&self) -> Result<(), Violation> {
        let log = self.log()?;
        let (mut replica, mut has_succeeded) = (Replica::new::<A>()?, false);
        for (index, step) in log.chunks(1).enumerate() {
            for (target, value) in replica.apply(step)?.iter().flatten() {
                has_succeeded |= *target == Target::Output;
                let checked = match target {
                    Target::Panic => Err(String::from_utf8_lossy(value).into_owned()),
                    Target::Output => codec::decode::<A::Output>(value).map(drop),
                    Target::Error => codec::decode::<A::Error>(value).map(drop),
                    Target::Event(_) => codec::decode::<A::Event>(value).map(drop),
                    _ => Ok(()),
                };
                checked.map_err(|why| format!("{}\n  {target}: {why}", self.locate(&log, index)))?;
            }
        }
        if !has_succeeded {
            return Err("no generated command succeeded, so the laws check nothing; generate valid commands too".into());
        }
        Ok(())
    }

    /// Checks that the same log has the same effects when it is applied again, and when another process applies it a second later.
    ///
    /// `test` is the path of the calling test, including the crate, as `module_path!` gives it. The second process runs that test.
    ///
    /// An application that runs on the leader passes without a check, because its replicas only copy rows.
    pub fn replicas_agree(&self, test: &str) -> Result<(), Violation> {
        if A::RUNS_ON_LEADER {
            return Ok(());
        }
        if let Some(exchange) = std::env::var_os(EXCHANGE) {
            let log: Vec<Step> = recording::read(&Path::new(&exchange).join("log"))?;
            return recording::write(&Path::new(&exchange).join("trace"), &replica::run::<A>(&log)?);
        }
        let log = self.log()?;
        let trace = replica::run::<A>(&log)?;
        self.compare(&log, &trace, &replica::run::<A>(&log)?)?;
        // Long enough to change a clock that is read in whole seconds.
        std::thread::sleep(Duration::from_secs(1));
        self.compare(&log, &trace, &run_in_another_process(test, &log)?)
    }

    /// Checks that a replica which applies the log in random chunks, and is replaced by its snapshot in between, reaches the same state.
    ///
    /// Like [`replicas_agree`](Self::replicas_agree), it applies only to an application that every replica runs.
    pub fn chunks_and_snapshots_change_nothing(&self) -> Result<(), Violation> {
        if A::RUNS_ON_LEADER {
            return Ok(());
        }
        let log = self.log()?;
        let (mut steady, mut restored) = (Replica::new::<A>()?, Replica::new::<A>()?);
        let mut rng = Rng::with_seed(self.seed);
        let mut done = 0;
        while done < log.len() {
            let chunk = &log[done..log.len().min(done + rng.usize(1..40))];
            done += chunk.len();
            let expected = steady.apply_each(chunk)?.concat();
            if restored.apply(chunk)? != expected || restored.digest()? != steady.digest()? {
                let prefix = &log[..done];
                self.compare(prefix, &replica::run::<A>(prefix)?, &replica::run::<A>(prefix)?)?;
                let (location, cause) = (self.locate(&log, done - 1), "keep all state in tables");
                return Err(format!("a restored replica differs by {location}\n  {cause}").into());
            }
            if rng.bool() {
                restored = restored.through_snapshot::<A>()?;
            }
        }
        Ok(())
    }

    /// Checks that a retried command is applied once and returns its first result, and that a failed command changes no row.
    pub fn retries_and_errors_change_nothing(&self) -> Result<(), Violation> {
        let log = self.log()?;
        let mut replica = Replica::new::<A>()?;
        let session = replica.open_session()?;
        for (index, step) in log.iter().enumerate() {
            let checked = replica.apply_twice(step, session, index as u64 + 1);
            checked.map_err(|why| format!("{}\n  {why}", self.locate(&log, index)))?;
        }
        Ok(())
    }

    /// Generates commands with timers in between, first at the oldest version and then at each later version.
    fn log(&self) -> Result<Vec<Step>, Violation> {
        let mut rng = Rng::with_seed(self.seed);
        let mut time_ms = 1_700_000_000_000;
        let mut log = Vec::new();
        for version in A::OLDEST_VERSION..=A::VERSION {
            let mut actions = vec![Action::Activate(version)];
            for _ in 0..COMMANDS {
                let command = (self.generate)(&mut rng);
                let since = A::since(&command);
                if since > A::VERSION {
                    return Err(format!("App::since returns {since}, but App::VERSION is {}", A::VERSION).into());
                }
                let command = codec::encode_exactly(&command)?;
                codec::decode_request::<A::Command>(&command)
                    .map_err(|why| format!("the command {} cannot be decoded: {why}", effects::show(&command)))?;
                actions.extend((since <= version).then_some(Action::Call(command)));
                actions.extend((rng.u8(..4) == 0).then_some(Action::Fire));
            }
            for action in actions {
                // Mostly short pauses, and some of minutes or days, so that timers of any length both fire and get cancelled.
                let pause_ms_max = match rng.u8(..100) {
                    0..2 => 400_000_000,
                    2..10 => 120_000,
                    _ => 200,
                };
                time_ms += rng.u64(..pause_ms_max);
                log.push(Step { time_ms, seed: rng.u64(..), action });
            }
        }
        Ok(log)
    }

    /// Fails if two runs of `log` differ. It then runs the log several more times, because the way in which it varies shows the cause.
    fn compare(&self, log: &[Step], one: &Trace, other: &Trace) -> Result<(), Violation> {
        let Some(mut difference) = first_difference(one, other) else { return Ok(()) };
        let samples = (0..SAMPLES).map(|_| replica::run::<A>(&log[..=difference.step]));
        let samples = samples.collect::<Result<Vec<_>, _>>()?;
        // The two runs may have agreed on an earlier step by chance.
        for earlier in samples.iter().filter_map(|sample| first_difference(one, sample)) {
            if earlier.step < difference.step {
                difference = earlier;
            }
        }
        let seen: Vec<_> = [one].into_iter().chain(&samples).map(|trace| &trace[difference.step]).collect();
        let cause = if seen.iter().all(|effects| *effects == seen[0]) {
            "it depends on the process, such as its id, its environment or a static variable; keep all state in tables"
        } else if seen.is_sorted() || seen.iter().rev().is_sorted() {
            "it changes in one direction over time, so `apply` reads a clock or a global counter; use `cx.now()` or a table"
        } else {
            "it varies at random, so `apply` depends on the order of a HashMap or HashSet, or on a random number generator; use \
             BTreeMap, BTreeSet or `cx.random()`"
        };
        let (location, [first, second]) = (self.locate(log, difference.step), difference.shown());
        let target = difference.target;
        Err(format!("replicas disagree at {location}\n  {target} is {first}\n  or {second}\n  {cause}").into())
    }

    fn locate(&self, log: &[Step], index: usize) -> String {
        format!("step {index} of seed {}, {}", self.seed, log[index].action)
    }
}

fn run_in_another_process(test: &str, log: &[Step]) -> Result<Trace, Violation> {
    let failed = |error: std::io::Error| format!("cannot start a second process for the test {test}: {error}");
    let exchange = tempfile::tempdir().map_err(failed)?;
    recording::write(&exchange.path().join("log"), &log)?;
    let name = test.split_once("::").map_or(test, |(_crate, name)| name);
    let mut program = Command::new(std::env::current_exe().map_err(failed)?);
    let output = program.args(["--exact", name]).env(EXCHANGE, exchange.path()).output().map_err(failed)?;
    recording::read(&exchange.path().join("trace")).map_err(|_| {
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        format!("the second process did not complete the test {name}:\n{printed}").into()
    })
}

/// Describes how a law was broken, or why it could not be checked.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(String);

/// Shows the plain message, because a failed test prints its error this way.
impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<String> for Violation {
    fn from(message: String) -> Self {
        Self(message)
    }
}

impl From<&str> for Violation {
    fn from(message: &str) -> Self {
        Self(message.to_owned())
    }
}

impl From<d_engine_core::Error> for Violation {
    fn from(error: d_engine_core::Error) -> Self {
        Self(format!("the state machine failed: {error}"))
    }
}
