//! Keeps each store on a server with one directory, although every copy of the directory names it.
//!
//! A claim is recorded in the directory's [file](ClaimFile) first, and then in the store's [label](Label). After a crash at any point,
//! and after the server has gone back in time, the label therefore holds a claim that the file has too. Any other label is another
//! directory's.
//!
//! A directory that was copied file by file is recognised by itself. A cloned volume is not, but it lacks the claims that the original has
//! made since, at each start, while it runs, and at its shutdown. Until then, it is the same as a volume that has moved. So a directory
//! that was last running elsewhere first waits for the next renewal that a running original would make.
//!
//! A start *checks* the claims before it opens a store, and *renews* them last, so one that fails leaves them as they were. In between, it
//! only replays entries that every copy has.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use d_engine_core::directory::FileLock;
use d_engine_core::{Error, Result};

use super::Remote;
use super::claim_file::{ClaimFile, FILE};
use super::label::{Holder, Label, Token};
use crate::StartupError;
use crate::error::StartupStep;
use crate::file_names::{KV, LOG};
use crate::util::fs::parent;
use crate::util::sync::lock;

/// The time between renewals. An object store charges for each request, but a start after a machine's crash waits this long.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The time in which a running node changes its label, including the time that a renewal is given to reach the server.
pub(super) const RENEWED_WITHIN: Duration = RENEWAL_INTERVAL.saturating_add(Duration::from_secs(3));
/// How often a label is read again after it has changed. A request of an earlier run may have arrived late.
const ATTEMPTS_MAX: usize = 3;

/// Which stores [`NodeBuilder::take_over_stores`](crate::NodeBuilder::take_over_stores) accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Takeover {
    /// Those that no other directory has claimed since this one was copied.
    IfCurrent,
    /// Any. The node then serves what the other directory has written, and can lack writes that it has acknowledged itself.
    Force,
}

/// One run's claim to one store. Every method blocks.
pub(crate) struct Claim {
    remote: Remote,
    /// The store's own directory.
    dir: PathBuf,
    name: String,
    /// The last claim that this run has attempted. Locked during a renewal.
    last: Mutex<Token>,
}

pub(crate) enum Refusal {
    Copied,
    /// The label holds another directory's claim.
    Taken,
    /// There is a label, but no file to compare it with.
    Unrecorded,
    Failed(Error),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// What the server and the directory record.
struct Found {
    /// `None` if the backend keeps no labels.
    text: Option<Option<String>>,
    label: Option<Label>,
    file: Option<ClaimFile>,
}

impl Claim {
    /// Returns `None` if the subdirectory `store` of the data directory `dir` names no store.
    pub(crate) fn of(remote: &Remote, dir: &Path, store: &str) -> Result<Option<Self>, StartupError> {
        let dir = dir.join(store);
        let name = match remote.stores.name_in(&dir) {
            // Opening the store reports this.
            Err(Error::Corrupt { .. }) => None,
            name => name.map_err(step_of(&dir).failed())?,
        };
        let Some(name) = name else { return Ok(None) };
        let run = getrandom::u64().map_err(|error| step_of(&dir).failed()(Error::backend(error.to_string())))?;
        Ok(Some(Self { remote: remote.clone(), dir, name, last: Mutex::new(Token { run, count: 0 }) }))
    }

    /// Fails unless the subdirectory `store` may open its store for writing. Changes nothing.
    pub(crate) fn check(remote: &Remote, dir: &Path, store: &str) -> Result<(), StartupError> {
        if remote.options.is_read_only {
            return Ok(());
        }
        let Some(claim) = Self::of(remote, dir, store)? else { return Ok(()) };
        claim.check_original()?;
        let run = lock(&claim.last).run;
        let find = || claim.find(run, None).map_err(|refusal| claim.explain(refusal));
        let mut found = find()?;
        // One wait is enough, and the data is checked before the log.
        let waits = store == KV || !dir.join(KV).join(FILE).exists();
        while let Some((label, file)) = found.label.zip(found.file)
            && waits
            && file.may_run_elsewhere(label.token)
        {
            tracing::info!(
                store = claim.name,
                "this node last ran on another boot or device; checking that it has stopped"
            );
            std::thread::sleep(RENEWED_WITHIN);
            found = find()?;
            if found.label == Some(label) {
                break;
            }
        }
        Ok(())
    }

    /// Refuses a copy, without asking the server.
    pub(crate) fn check_original(&self) -> Result<(), StartupError> {
        match ClaimFile::read(&self.dir, &self.name) {
            Ok(Some(file)) if file.is_copy() => Err(self.explain(Refusal::Copied)),
            read => read.map(drop).map_err(|error| self.explain(error.into())),
        }
    }

    /// Makes the first claim of a run. A node must also start while its disk or its server is full, and then claims the store later.
    pub(crate) fn begin(&self, holder: Holder) -> Result<(), StartupError> {
        match self.renew(holder, true) {
            Err(Refusal::Failed(error @ (Error::NoSpace { .. } | Error::Unsupported { .. }))) => {
                tracing::warn!(store = self.name, %error, "cannot claim the store; will retry");
                Ok(())
            }
            renewed => renewed.map_err(|refusal| self.explain(refusal)),
        }
    }

    /// Makes a new claim, so that every existing copy of the directory is out of date.
    pub(crate) fn renew(&self, holder: Holder, is_running: bool) -> Result<(), Refusal> {
        self.make(holder, is_running, None)
    }

    fn make(&self, holder: Holder, is_running: bool, takeover: Option<Takeover>) -> Result<(), Refusal> {
        let mut last = lock(&self.last);
        for _ in 0..ATTEMPTS_MAX {
            let Found { text, label, file } = self.find(last.run, takeover)?;
            let file = match file {
                Some(file) => file,
                None => self.create_file()?,
            };
            if file.is_copy() {
                file.make_original()?;
            }
            let Some(text) = text else { return Ok(()) };
            last.count += 1;
            file.record(*last, label.map(|label| label.token), is_running)?;
            let new = Label { token: *last, holder: label.map_or(holder, |label| holder.or(label.holder)) }.to_string();
            let stores = self.remote.stores;
            if self.remote.call(|options| stores.replace_label(&self.name, text.as_deref(), &new, options))? {
                return Ok(());
            }
        }
        Err(Error::unavailable(format!("claiming the store {}", self.name), "its label keeps changing").into())
    }

    /// Reads the label, and then the file, which by then has every claim of this directory that the label can hold.
    fn find(&self, run: u64, takeover: Option<Takeover>) -> Result<Found, Refusal> {
        let text = self.remote.label(&self.name)?;
        let is_labelled = matches!(text, Some(Some(_)));
        let label = text.as_ref().and_then(Option::as_deref).and_then(Label::parse);
        let file = ClaimFile::read(&self.dir, &self.name)?;
        if takeover.is_none() && file.as_ref().is_some_and(ClaimFile::is_copy) {
            return Err(Refusal::Copied);
        }
        let is_own = |Label { token, .. }| token.run == run || file.as_ref().is_some_and(|file| file.has(token));
        if is_labelled && !label.is_some_and(is_own) && takeover != Some(Takeover::Force) {
            return Err(if file.is_some() { Refusal::Taken } else { Refusal::Unrecorded });
        }
        Ok(Found { text, label, file })
    }

    fn create_file(&self) -> Result<ClaimFile> {
        // Another volume may have been mounted there.
        if self.remote.stores.name_in(&self.dir)?.as_ref() != Some(&self.name) {
            return Err(Error::backend(format!("{} no longer names the store {}", self.dir.display(), self.name)));
        }
        ClaimFile::create(&self.dir, &self.name)
    }

    pub(crate) fn explain(&self, refusal: Refusal) -> StartupError {
        let name = &self.name;
        let path = parent(&self.dir).display().to_string();
        let force = format!(
            "Use the directory that owns the store, replace this member, or restore a backup. To serve the store as it is, \
             which can lose acknowledged writes, run `d-engine store take-over --force {path}` (Takeover::Force)"
        );
        let why = match refusal {
            Refusal::Failed(error) => return step_of(&self.dir).failed()(error),
            Refusal::Copied => format!(
                "{path} is a copy, and shares the store {name} on the server with its original. Nothing was changed. If it \
                 replaces the original, stop that node and run `d-engine store take-over {path}` \
                 (NodeBuilder::take_over_stores). For an independent copy, save an archive and restore it"
            ),
            Refusal::Taken => format!(
                "another directory has claimed the store {name}, and may have written to it: either {path} is an old copy, \
                 or a copy of it has taken the store over. {force}"
            ),
            Refusal::Unrecorded => format!(
                "{path} cannot show that it owns the store {name}, because {} is missing or damaged; another directory may \
                 have written to the store. {force}",
                self.dir.join(FILE).display()
            ),
        };
        StartupError::NotOwner { path, why }
    }
}

/// Makes the data directory `dir` the owner of the stores that it names, and returns their names. Can be repeated after a failure.
pub(crate) fn take_over(remote: &Remote, dir: &Path, takeover: Takeover) -> Result<Vec<String>, StartupError> {
    let mut claims = Vec::new();
    let mut locks = Vec::new();
    for store in [LOG, KV] {
        let Some(claim) = Claim::of(remote, dir, store)? else { continue };
        locks.push(FileLock::of_directory(&claim.dir).map_err(step_of(&claim.dir).failed())?);
        let run = lock(&claim.last).run;
        claim.find(run, Some(takeover)).map_err(|refusal| claim.explain(refusal))?;
        claims.push(claim);
    }
    for claim in &claims {
        claim.make(Holder::default(), false, Some(takeover)).map_err(|refusal| claim.explain(refusal))?;
    }
    drop(locks);
    // This fences a former owner that is still running.
    for claim in &claims {
        let opened = match claim.dir.ends_with(LOG) {
            true => (remote.backend.open_log)(&claim.dir, &remote.options).map(drop),
            false => (remote.backend.open_data)(&claim.dir, &remote.options).map(drop),
        };
        opened.map_err(step_of(&claim.dir).failed())?;
    }
    Ok(claims.into_iter().map(|claim| claim.name).collect())
}

fn step_of(store: &Path) -> StartupStep {
    if store.ends_with(LOG) { StartupStep::OpeningLog } else { StartupStep::OpeningKvStore }
}
