//! Creates a new cluster from an archive, a surviving data directory or an existing database.
//!
//! All three produce a directory that looks like one whose log was purged up to its snapshot. The state machine holds the
//! snapshot's state, the snapshot is in the engine's store with the new membership, and the log starts after it. The
//! hard state is written last and belongs to the new cluster. That cluster has a new id, so it rejects nodes of the old
//! one.

mod adopt;
mod data_check;
mod recover;
mod replace;
mod replay;
mod restore;
mod scratch;

use std::path::Path;
use std::sync::Arc;

use d_engine_core::{
    Entry, EntryKind, Error, HardState, Identity, LogId, LogStore, Membership, MetaStore, SnapshotChecksum,
    StorageEngine,
};
use d_engine_types::KvCommand;
use d_engine_types::command::AccessChange;
use tokio::runtime::Handle;

use crate::backend::Storage;
use crate::builder::SharedStateMachine;
use crate::config::SnapshotSection;
use crate::damage::crash_point;
use crate::data_dir::location;
use crate::data_dir::machine_name;
use crate::data_dir::restore_marker::{self, RESTORING};
use crate::data_dir::volume::{self, STORES};
use crate::machine::Machine;
use crate::machine::position::{generate_snapshot, with_term};
use crate::node_core::{JUMP_MAX, SHORT_JUMP};
use crate::remote::claims::{Takeover, take_over};
use crate::remote::{Created, Remote};
use crate::snapshots::store::{Configuration, Record, SnapshotStore};
use crate::start::admit;
use crate::start::open::{self, Opened};
use crate::util::fs::{entries, make_dir_all};
use crate::view::versions::record_first_version;
use crate::{NodeBuilder, NodeId, StartupError};
pub use adopt::adopt;
pub use data_check::{DataCheck, check_archive, save_checked};
pub use recover::{Recovered, SalvageOptions, Salvaged, Survivor};
pub use replay::{replay, state_digest};
pub use restore::{NewCluster, Restore, restore};

/// What a restore or recovery does with the revisions of the key-value store.
///
/// The old cluster may have continued after the state was saved. If the new one reuses its revisions, fencing tokens repeat and watches
/// miss changes without an error. Every choice but [`Keep`](Revisions::Keep) prevents that: it moves the revision, lease ids,
/// session ids and an application's event numbers forward, compacts all earlier revisions, and removes the etcd URLs of the old members.
/// Keys keep their revisions and versions.
///
/// This has no effect on a state machine other than the key-value store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Revisions {
    /// Leaves the state as it is. This is safe only if the old cluster made no further changes, or none of its clients remain.
    Keep,
    /// The first leader moves the revision to the Unix time in microseconds, before any client is served. Revisions therefore also grow
    /// if the same archive is restored twice.
    Jump,
    /// Adds exactly this many revisions. The result must not exceed 2⁵².
    Bump(u64),
    /// Like [`Jump`](Revisions::Jump), but on a scale of 50,000 revisions per second, which has at most 14 digits until 2087. Lua prints
    /// no more than that. A revision that is already ahead of this scale, as after a `Jump`, moves to the time in microseconds.
    #[default]
    ShortJump,
}

impl Revisions {
    /// What can be done with the state of `machine`.
    fn for_machine(self, machine: &Machine) -> Self {
        if machine.key_value().is_some() { self } else { Self::Keep }
    }
}

/// The open storage engine and state machine of one data directory.
pub struct NodeStores {
    log: Arc<dyn LogStore>,
    meta: Arc<dyn MetaStore>,
    machine: Arc<Machine>,
    is_volatile: bool,
    remote: Option<Remote>,
}

impl NodeStores {
    /// Combines a storage engine and a state machine, in the form that [`NodeBuilder`] accepts.
    pub fn new(engine: Arc<impl StorageEngine>, machine: impl SharedStateMachine) -> Self {
        let Storage { log, meta, is_volatile, .. } = Storage::of(&*engine);
        Self { log, meta, machine: Machine::of(machine.into_dyn()), is_volatile, remote: None }
    }

    /// Opens the stores of the new directory `dir`, and starts the state machine.
    ///
    /// Stores that ignore their directory may be those of a running node, so they are refused unless they are empty.
    fn open_new(dir: &Path, open: impl FnOnce(&Path) -> Result<Self, Error>) -> Result<Self, Error> {
        Self::open_checked(dir, open, |found| found == Position::default())
    }

    /// Like [`open_new`](Self::open_new), but `may_overwrite` decides which stores are accepted.
    fn open_checked(
        dir: &Path,
        open: impl FnOnce(&Path) -> Result<Self, Error>,
        may_overwrite: impl Fn(Position) -> bool,
    ) -> Result<Self, Error> {
        let stores = open(dir)?;
        let check = || match may_overwrite(stores.position()?) {
            true => Ok(()),
            false => Err(Error::backend(
                "the store opened for a new directory already holds data; point this command at an empty database",
            )),
        };
        check()?;
        // A state machine may load its state only now. If it is refused, it is not stopped, because that may write.
        stores.machine.start()?;
        check()?;
        Ok(stores)
    }

    /// Returns the remote stores of the new directory `dir`, unless they hold data, and so cannot be new.
    fn created_in(&self, dir: &Path) -> Result<Option<Created>, Error> {
        match &self.remote {
            Some(remote) if self.position()? == Position::default() => Created::in_new(dir, remote).map(Some),
            _ => Ok(None),
        }
    }

    fn position(&self) -> Result<Position, Error> {
        let hard_state = self.meta.load_hard_state()?;
        Ok(Position { hard_state, last_index: self.log.last_index(), applied: self.machine.last_applied().index })
    }
}

/// How far the stores of a directory have advanced. The default is that of empty stores.
#[derive(Clone, Copy, Default, PartialEq)]
struct Position {
    hard_state: Option<HardState>,
    last_index: u64,
    applied: u64,
}

impl NodeBuilder {
    /// Opens the stores that the node would run on, for use with [`restore`](restore()) and [`Survivor`]. This blocks.
    ///
    /// ```no_run
    /// # #[cfg(feature = "embedded")]
    /// # async fn doc() -> Result<(), Box<dyn std::error::Error>> {
    /// use d_engine::{Node, NodeConfig, file::Files, recovery::Survivor};
    ///
    /// let survivor = Survivor::open("./n1", |dir| Node::builder(NodeConfig::for_dir(dir)).backend::<Files>().into_stores()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the directory is in use, is corrupt or was created with a different backend, or if the backend is not available.
    pub fn into_stores(self) -> Result<NodeStores, Error> {
        Ok(self.open_stores()?)
    }

    /// Lets a copy of a data directory replace its original, at any address. The node still catches up before it votes. This blocks.
    ///
    /// The directory also becomes the owner of the [stores on a server](crate::storage::RemoteStores#ownership) that it names. Returns
    /// their names, and none if the stores are in the directory. Stop the original first, and never start it again.
    ///
    /// # Errors
    /// Returns [`StartupError::NotOwner`], and changes nothing, if `takeover` does not accept a store. Also fails if the directory is in
    /// use, or the server is unreachable; call this again.
    pub fn take_over_stores(self, takeover: Takeover) -> Result<Vec<String>, StartupError> {
        let dir = &self.config.node.data_dir;
        crate::data_dir::restore_marker::check(dir)?;
        let backend = admit::backend(&self.sources, &self.config)?;
        let remote = Remote::of(backend, &self.config.storage.backend_options());
        let names = remote.map_or(Ok(Vec::new()), |remote| take_over(&remote, dir, takeover))?;
        let mark = |is_copy: bool| if is_copy { location::mark_as_replacement(dir) } else { Ok(()) };
        location::is_copy(dir).and_then(mark).map_err(StartupError::storage("taking the member's place"))?;
        Ok(names)
    }

    fn open_stores(self) -> Result<NodeStores, StartupError> {
        self.sources.check_consistent(&self.config)?;
        let Opened { storage, machine, remote, .. } = open::offline(self.config, self.sources)?;
        Ok(NodeStores { log: storage.log, meta: storage.meta, machine, is_volatile: storage.is_volatile, remote })
    }
}

/// Opens the stores of a data directory. Called again for another directory by a recovery.
pub(crate) type OpenStores = dyn Fn(&Path) -> Result<NodeStores, Error> + Send + Sync;

/// An error from a restore, a recovery or an adoption. Existing data is preserved.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebuildError {
    /// The target directory is not empty.
    #[error(
        "{dir} is not empty (it contains {found}); restore into a directory that is empty or does not exist. Nothing \
         was changed"
    )]
    NotEmpty {
        /// The target directory.
        dir: String,
        /// The name of one entry in the directory.
        found: String,
    },
    /// The member list of the new cluster is invalid.
    #[error("invalid member list for the new cluster: {why}")]
    Members {
        /// The problem with the list.
        why: String,
    },
    /// The archive comes from a cluster with a higher feature level than this build supports.
    #[error(
        "the archive comes from a cluster at feature level {found}, but this build supports only levels up to {known}; \
         use a newer version of d-engine"
    )]
    TooNew {
        /// The feature level of the archive.
        found: u32,
        /// The highest feature level that this build supports.
        known: u32,
    },
    /// The archive is intact, but a different [state machine](crate::StateMachine::machine_name) wrote it.
    #[error(
        "{archive} is intact, but holds the state of the state machine {found:?}, which this program's ({wanted:?}) \
         cannot restore; restore it with a program that runs the same state machine. Nothing was changed"
    )]
    OtherMachine {
        /// The path of the archive.
        archive: String,
        /// The state machine that wrote the archive; `custom` if it has no name.
        found: String,
        /// The state machine of this program.
        wanted: String,
    },
    /// The checksums of the archive match, but the state machine has found damage in its data.
    #[error(
        "the data in {archive} was damaged before it was saved: {why}. Use another archive. If there is none, pass \
         --allow-damage (Restore::allow_damage) to salvage what is readable. Nothing was changed"
    )]
    DamagedArchive {
        /// The path of the archive.
        archive: String,
        /// The state machine's error.
        why: String,
    },
    /// The directory contains no state from which a cluster can be recovered.
    #[error("cannot recover a cluster from {dir}: {why}. Nothing was changed")]
    NotRecoverable {
        /// The data directory.
        dir: String,
        /// The reason.
        why: String,
    },
    /// A consistency check has found that the state in the directory differs from the majority's.
    #[error(
        "{dir} holds wrong data: {why}. Use the directory of another node, or an archive. If there is none, pass \
         --allow-diverged (SalvageOptions::allow_diverged). Nothing was changed"
    )]
    Diverged {
        /// The data directory.
        dir: String,
        /// The result of the check.
        why: String,
    },
    /// The new data directory is complete, but could not be swapped with the old one.
    #[error(
        "failed to move the new cluster's data directory from {made} to {dir}: {source}. Start the node with {made} \
         as its data directory, or move the new directory into place manually; {dir} still contains the old data"
    )]
    NotInPlace {
        /// The new directory.
        made: String,
        /// The old directory.
        dir: String,
        /// The operating system error.
        r#source: std::io::Error,
    },
    /// The directory cannot be read or written.
    #[error(transparent)]
    Startup(#[from] StartupError),
    /// A recovery has failed while it was overwriting stores that are outside the data directory.
    #[error(
        "the recovery failed while it was overwriting the stores in place: {source}. Their state was saved first; restore \
         {archive} into an empty database"
    )]
    Overwritten {
        /// The path of the archive.
        archive: String,
        /// The error that ended the recovery.
        r#source: Error,
    },
    /// The new data directory is in place, but its stores could not be shown to hold the new cluster.
    #[error("the recovered stores in {dir} could not be verified: {source}. The old directory was moved to {old}")]
    Unverified {
        /// The data directory.
        dir: String,
        /// The old directory.
        old: String,
        /// What reopening the stores has found.
        r#source: Error,
    },
    /// The directory holds no database that [`adopt`](adopt()) can make a cluster from.
    #[error("cannot adopt a database in {dir}: {why}")]
    NotAdoptable {
        /// The data directory.
        dir: String,
        /// The reason, and the next step.
        why: String,
    },
}

impl RebuildError {
    /// Whether [`Survivor::open`] has found that a part of the directory is missing or outdated, so that a salvage may succeed.
    #[doc(hidden)]
    pub fn is_incomplete(&self) -> bool {
        matches!(self, Self::Startup(error @ StartupError::Directory(_)) if crate::start::repair::diagnosis::of(error).is_some())
    }

    fn storage(doing: &'static str) -> impl FnOnce(Error) -> Self {
        move |source| Self::Startup(StartupError::storage(doing)(source))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RebuildError> + Send + 'static,
) -> Result<T, RebuildError> {
    crate::error::blocking("creating the directory", move || Ok(work())).await?
}

/// A directory that is being made, and the node that it is to become.
struct Making<'a> {
    dir: &'a Path,
    stores: NodeStores,
    node: NodeId,
    membership: &'a Membership,
    runtime: &'a Handle,
}

impl Making<'_> {
    fn snapshots(&self) -> Result<SnapshotStore, Error> {
        let kept = SnapshotSection::default().kept;
        SnapshotStore::open(&self.dir.join("snapshots"), kept, self.membership.cluster)
    }

    /// Keeps what was built in the snapshot store as the snapshot of `at`.
    fn keep(&self, snapshots: &SnapshotStore, at: LogId, sum: SnapshotChecksum) -> Result<Arc<Record>, Error> {
        let configuration = Configuration { index: at.index, membership: self.membership.clone() };
        snapshots.keep_portable(at, &configuration, sum)?;
        snapshots.newest().ok_or_else(|| Error::invalid("the snapshot is missing from the snapshot store"))
    }

    /// Takes a snapshot of the present state, and returns its last entry: `applied`, unless the state was adjusted.
    fn take_snapshot(&self, snapshots: &SnapshotStore, applied: LogId) -> Result<LogId, Error> {
        let at = with_term(&self.stores.machine, applied);
        let sum = self.runtime.block_on(generate_snapshot(&self.stores.machine, &snapshots.begin_build()?, at))?;
        self.keep(snapshots, at, sum).map(|_| at)
    }

    /// Applies the changes that were requested for the new cluster, each as an entry of its own.
    fn adjust(&self, access_off: bool, revisions: Revisions) -> Result<(), Error> {
        let machine = &self.stores.machine;
        if access_off {
            if machine.access_control().is_none() {
                return Err(Error::invalid("cannot turn access control off: the state machine does not support it"));
            }
            self.apply(&KvCommand::Access(AccessChange::Off))?;
        }
        if revisions != Revisions::Keep {
            self.apply(&KvCommand::Restored)?;
        }
        if revisions == Revisions::ShortJump {
            restore_marker::set(self.dir, SHORT_JUMP, "The first leader keeps the revision within 14 digits.\n")?;
        }
        if let Revisions::Bump(by) = revisions {
            let revision = machine.key_value().map_or(0, |store| store.counts().revision);
            let by_max = JUMP_MAX.saturating_sub(revision);
            if by > by_max {
                return Err(Error::invalid(format!(
                    "cannot add {by} to revision {revision}: JavaScript clients could not represent the revisions that \
                     follow; add at most {by_max}"
                )));
            }
            self.apply(&KvCommand::Jump { by, to: 0 })?;
        }
        Ok(())
    }

    fn apply(&self, command: &KvCommand) -> Result<(), Error> {
        let machine = &self.stores.machine;
        let last = machine.last_applied();
        let entry = Entry::new(last.index + 1, last.term.max(1), EntryKind::Command, command.encode());
        self.runtime.block_on(machine.apply(vec![entry])).map(drop)
    }

    /// The state machine holds the state of `at`, and the store its snapshot: lets the log begin after it, and says, last,
    /// who the directory is.
    fn finish(self, at: LogId, term: u64, machine_name: &str) -> Result<(), Error> {
        let NodeStores { log, meta, machine, .. } = &self.stores;
        machine.flush()?;
        self.runtime.block_on(log.purge(at))?;
        self.runtime.block_on(log.flush())?;
        crash_point("new-log");
        let (purged, last, applied) = (log.purged(), log.last_index(), with_term(machine, at));
        if (purged, last, applied) != (at, at.index, at) {
            return Err(Error::invalid(format!(
                "the last purged entry ({purged}), the last log index ({last}) and the last applied entry ({applied}) \
                 must all match the snapshot's last entry ({at})"
            )));
        }
        let member = self.membership.member(self.node);
        let incarnation = member.ok_or_else(|| Error::invalid("the node is not a member"))?.incarnation;
        let identity = Identity::unformed(self.node, incarnation).form(self.membership.cluster);
        machine_name::record(self.dir, machine_name)?;
        record_first_version(self.dir, &***machine)?;
        crash_point("new-name");
        meta.save_hard_state(&HardState::new(term.max(at.term), None, Some(identity)))?;
        meta.flush()?;
        machine.stop()
    }
}

/// Claims an empty directory, which is made if it is missing, for what is to be made in it.
fn claim(dir: &Path) -> Result<(), RebuildError> {
    if restore_marker::is_set(dir, RESTORING) {
        return Err(StartupError::HalfMade { path: dir.display().to_string() }.into());
    }
    make_dir_all(dir).map_err(RebuildError::storage("creating the new data directory"))?;
    let is_empty_volume = |name: &str| {
        let store = dir.join(name);
        STORES.contains(&name) && volume::is_volume(&store) && volume::contents(&store).is_ok_and(|it| it.is_empty())
    };
    if let Some(found) = content(dir)?.into_iter().filter(|name| !is_empty_volume(name)).min() {
        return Err(RebuildError::NotEmpty { dir: dir.display().to_string(), found });
    }
    let why = "A restore or recovery is creating this directory. No node has used the directory yet.\n\
               If the operation is no longer running, it was interrupted: delete this directory and start again.\n";
    match restore_marker::set(dir, RESTORING, why).map_err(RebuildError::storage("marking the new data directory"))? {
        true => Ok(()),
        // Another process was faster.
        false => Err(StartupError::HalfMade { path: dir.display().to_string() }.into()),
    }
}

/// Names in a directory but for what a file system puts into its root.
fn content(dir: &Path) -> Result<Vec<String>, RebuildError> {
    let paths = entries(dir).map_err(StartupError::system("listing the new data directory"))?;
    let names = paths.iter().filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()));
    Ok(names.filter(|name| !volume::SYSTEM_ENTRIES.contains(&name.as_str())).collect())
}

/// Takes back a claim and everything that was made since, the marker last. What cannot be removed stays marked.
fn abandon(dir: &Path, has_existed: bool) {
    let remove = || -> std::io::Result<()> {
        for name in content(dir).map_err(std::io::Error::other)? {
            let path = dir.join(&name);
            if name == RESTORING {
                continue;
            }
            // A volume was empty when the directory was claimed, and stays in place.
            let is_volume = has_existed && STORES.contains(&name.as_str()) && volume::is_volume(&path);
            let made = if is_volume { volume::contents(&path) } else { Ok(vec![path]) };
            made.and_then(|made| made.iter().try_for_each(|path| volume::discard(path)))
                .map_err(std::io::Error::other)?;
        }
        std::fs::remove_file(dir.join(RESTORING))?;
        if has_existed { Ok(()) } else { std::fs::remove_dir(dir) }
    };
    if let Err(error) = remove() {
        tracing::warn!(
            dir = %dir.display(),
            %error,
            "failed to remove an incomplete directory; its {RESTORING} file still marks it as incomplete"
        );
    }
}
