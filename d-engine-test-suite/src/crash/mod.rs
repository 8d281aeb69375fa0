//! The laws of crashes and damage, written once over [`Subject`]: kill -9, power cut, stopped process, torn writes,
//! damaged files, failed system calls, a full disk.

mod copies;
mod damage;
mod failed_calls;
mod failed_methods;
pub(crate) mod files;
mod full_disk;
mod images;
mod kill;
mod largest;
pub(crate) mod location;
pub(crate) mod mount;
#[cfg_attr(unix, path = "os/unix.rs")]
#[cfg_attr(windows, path = "os/windows.rs")]
pub(crate) mod os;
mod outage;
mod power_cut;
pub(crate) mod process;
mod raced;
pub(crate) mod redirect;
mod second_process;
mod strace;
pub(crate) mod subject;
mod synced;
mod torn;

use std::path::Path;

pub(crate) use copies::copies;
use d_engine_core::StoreLimits;
pub(crate) use damage::{damage, damage_below};
pub(crate) use failed_calls::failed_calls;
pub(crate) use full_disk::full_disk;
pub use images::SimulatedDisk;
pub(crate) use images::{Opens, images};
pub(crate) use kill::kill;
pub(crate) use outage::ONLY_KILLED;
pub(crate) use power_cut::{open_is_durable, power_cut};
use process::jobs::judged_within;
pub(crate) use process::jobs::{answer, law_of, run_job};
pub(crate) use second_process::second_process;
pub(crate) use synced::{first_open, flush_under_view, installation, name_is_synced, synced};
use tempfile::TempDir;
pub(crate) use torn::{torn, torn_unless_synced};

use crate::crash::process::{Child, SILENCE_MAX, is_child, report_progress};
use crate::crash::subject::{Subject, Unreadable, expect_whole};
use crate::reopen::open_patiently;
use crate::suite::law::{Early, LawResult, Violation, Why, not_checked};

/// A law to be checked of one store.
pub(crate) struct CrashLaw<'a, S> {
    pub(crate) name: &'static str,
    /// The builder's store, in any directory.
    pub(crate) store: S,
    pub(crate) child: &'a Child,
    pub(crate) why: Why,
}

/// What the checks begin with: a new store in a temporary directory, which is not volatile.
pub(crate) struct Setup<'a, S: Subject> {
    child: &'a Child,
    why: Why,
    scratch: TempDir,
    subject: S,
    durable_writes: bool,
    survives_power_loss: bool,
    limits: StoreLimits,
}

impl<'a, S: Subject> Setup<'a, S> {
    /// For a law that observes or changes the store's files.
    async fn new(law: CrashLaw<'a, S>) -> Result<Self, Early> {
        let setup = Self::local_or_external(law).await?;
        if location::is_external(&setup.subject).await {
            return Err(Early::from(not_checked(location::EXTERNAL)));
        }
        Ok(setup)
    }

    async fn local_or_external(law: CrashLaw<'a, S>) -> Result<Self, Early> {
        let CrashLaw { name, store, child, why } = law;
        if store.is_known_to_be_volatile() {
            return Err(Early::from(not_checked(VOLATILE)));
        }
        if !child.is_there() {
            return Err(Early::from(not_checked(NO_CHILD)));
        }
        let scratch = why.ok("creating a temporary directory", TempDir::new().map_err(Into::into))?;
        let Some(subject) = store.at(scratch.path()) else {
            return Err(Early::from(checked_elsewhere(child, why, S::SUITE, name)));
        };
        let store = why.ok("opening a store in an empty directory", subject.open().await)?;
        if subject.is_volatile(&store) {
            return Err(Early::from(not_checked(VOLATILE)));
        }
        let durable_writes = subject.writes_are_durable(&store);
        let survives_power_loss = subject.survives_power_loss(&store);
        let limits = subject.limits(&store);
        drop(store);
        Ok(Self { child, why, scratch, subject, durable_writes, survives_power_loss, limits })
    }

    /// The law holds for stores alone that promise to keep flushed writes over a loss of power.
    fn expect_to_survive_power_loss(&self) -> Result<(), Early> {
        if self.survives_power_loss {
            return Ok(());
        }
        Err(Early::from(not_checked("the store declares that it does not survive power loss")))
    }

    /// The same kind of store in another directory.
    fn at(&self, dir: &Path) -> Result<S, Violation> {
        self.subject
            .at(dir)
            .ok_or_else(|| self.why.violation("at(dir) returns a builder for every directory", "at(dir) returned None"))
    }

    fn dir(&self) -> &Path {
        self.scratch.path()
    }

    /// Frees the space of a store that is no longer needed.
    fn remove(&self, dir: &Path) -> Result<(), Violation> {
        self.why.ok("removing the directory of a closed store", std::fs::remove_dir_all(dir).map_err(Into::into))
    }

    /// Opens a store and reads it.
    async fn open_and_read(&self, subject: &S, when: &str) -> Result<S::State, Violation> {
        Ok(self.open_and_keep(subject, when).await?.1)
    }

    async fn open_and_keep(&self, subject: &S, when: &str) -> Result<(S::Store, S::State), Violation> {
        report_progress("opening and reading the store");
        let store = self.why.ok(&format!("{when}, opening the store"), open_patiently(|| subject.open()).await)?;
        let unreadable =
            |error: Unreadable| self.why.violation(format!("{when}, the store is readable"), error.describe());
        let state = subject.read(&store).await.map_err(unreadable)?;
        Ok((store, state))
    }

    /// Opens a store; what it shows must be one of the possible states.
    async fn expect_state(&self, subject: &S, possible: &[S::State], when: &str) -> Result<S::State, Violation> {
        let (store, found) = self.open_and_keep(subject, when).await?;
        if possible.contains(&found) {
            return expect_whole(subject, store, found, possible, self.why, when).await;
        }
        let describe = |state: Option<&S::State>| state.map_or_else(String::new, |state| self.subject.describe(state));
        let expected = format!(
            "{when}, the store contains all flushed writes and no partial writes (one of {} possible states, \
             from [{}] to [{}])",
            possible.len(),
            describe(possible.first()),
            describe(possible.last()),
        );
        Err(self.why.violation(expected, self.subject.describe(&found)))
    }
}

const VOLATILE: &str = "the store is volatile";
const NO_AT: &str = "the builder cannot open a store in a directory chosen by the suite; implement `at(dir)`";
pub(crate) const NO_DIRECTORY: &str = "at(dir) returned None for one of the suite's directories";
pub(crate) const NO_CHILD: &str = "this law reruns the test binary, but cannot determine which test to run; call `run_all_tests` \
    from the thread that runs the `#[test]`, or use a macro such as `storage_engine_tests!`";

/// Has a law checked in another process, where a link can take the place of the builder's temporary directory: for builders
/// without `at`.
pub(crate) fn checked_elsewhere(child: &Child, why: Why, suite: &str, law: &str) -> LawResult {
    if !child.is_there() {
        return not_checked(NO_CHILD);
    }
    if !is_child() {
        // The longer limit lets the child report a hang of its own children first.
        let job = ["law".as_ref(), suite.as_ref(), law.as_ref()];
        return judged_within(child, why, &job, 4 * SILENCE_MAX);
    }
    not_checked(NO_AT)
}

/// The laws of one suite that are checked over a [`Subject`].
macro_rules! crash_laws {
    ($builder:ident: $($(#[$doc:meta])* $law:ident = $check:ident of $subject:ident, $why:literal;)*) => {
        $(
            $(#[$doc])*
            pub async fn $law<B: $builder>(builder: &B, child: &$crate::crash::process::Child) -> $crate::suite::law::LawResult {
                let store = $subject($crate::crash::redirect::BuilderIn::OwnDirectory(builder));
                let why = $crate::suite::law::Why($why);
                let law = $crate::crash::CrashLaw { name: stringify!($law), store, child, why };
                $crate::crash::$check(law).await.or_else($crate::suite::law::Early::into_result)
            }
        )*
    };
}
pub(crate) use crash_laws;
