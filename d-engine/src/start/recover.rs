//! Reads the state that survived the last run, and builds the consensus core from it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_api::PartNames;
use d_engine_core::{Error, HardState, Identity, LogStore, LogSummary, MetaStore};
use d_engine_raft::{Boot, Driver, Input, NodeId, Restored, Resume, StartError};
use d_engine_types::command::unix_time_ms;
use tokio::runtime::Handle;

use super::admit;
use crate::apply::access_floor::AccessFloor;
use crate::apply::initial_state::{self, Outline};
use crate::apply::replay_guard::{ReplayGuard, State};
use crate::apply::snapshots::Label;
use crate::damage::{Marker, Stage, ahead, lineage, reached, unless_panic};
use crate::data_dir::location::Copied;
use crate::data_dir::{cluster_id, machine_name, restore_marker};
use crate::error::StartupStep;
use crate::file_names::{INITIAL_STATE, READ_ONLY, SNAPSHOTS};
use crate::machine::Machine;
use crate::machine::position::{INITIAL, follow_snapshot, install_snapshot, load_snapshot, with_term_from_log};
use crate::snapshots::store::check::verify;
use crate::snapshots::store::{Configuration, Record, SnapshotStore, volatile};
use crate::util::clock::Clock;
use crate::util::fs::parent;
use crate::view::versions;
use crate::{NodeConfig, StartupError};

/// A consensus core that is ready to run.
pub(crate) struct Recovered {
    pub(crate) core: Driver,
    /// As it was stored. A new directory has none.
    pub(crate) hard_state: Option<HardState>,
    pub(crate) log: LogSummary,
    pub(crate) snapshots: Arc<SnapshotStore>,
    /// The last entry that the state machine has applied, and the configuration as of it.
    pub(crate) applied: Label,
    pub(crate) access_floor: Arc<AccessFloor>,
    pub(crate) names: PartNames,
    /// The data directory belongs to this state machine, but does not record its name yet.
    pub(crate) is_name_missing: bool,
    /// The repair that is in progress.
    pub(crate) repair: Option<Marker>,
    /// Set if an earlier run has stopped as ahead of its leader. The core has then failed for this reason.
    pub(crate) ahead: Option<String>,
    pub(crate) copy: Option<Copied>,
}

/// What a node keeps its state in.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    pub(crate) log: &'a dyn LogStore,
    pub(crate) meta: &'a dyn MetaStore,
    pub(crate) machine: &'a Machine,
    /// The data directory. A volatile node has none.
    pub(crate) dir: Option<&'a Path>,
}

/// Starts the state machine, resumes an interrupted snapshot installation, and builds the consensus core. Blocks.
pub(crate) fn recover(
    config: &NodeConfig,
    stores: Stores<'_>,
    clock: &dyn Clock,
    runtime: &Handle,
) -> Result<Recovered, StartupError> {
    let dir = &config.node.data_dir;
    let repair = stores.dir.map_or(Ok(None), Marker::read).map_err(StartupStep::OpeningDirectory.failed())?;
    let stage = repair.as_ref().map(|marker| marker.stage);
    let hard_state = unless_panic(dir, || stores.meta.load_hard_state());
    let hard_state = hard_state.map_err(StartupStep::ReadingHardState.failed())?;
    let identity = hard_state.and_then(|state| state.identity);
    let cluster = admit::cluster_of(hard_state);
    let ahead = stores.dir.map_or(Ok(None), |dir| ahead::read(dir, identity));
    let ahead = ahead.map_err(StartupStep::OpeningDirectory.failed())?;
    let check_version = |needed| {
        stores.machine.check_version("the data directory", needed).map_err(StartupStep::StartingMachine.failed())
    };
    // A directory that belongs to no cluster has been emptied, and learns the version from the cluster that it joins.
    let needed =
        stores.dir.filter(|_| cluster != 0).map_or(Ok(1), |dir| versions::Stored::read(dir).map(|it| it.needed));
    let needed = needed.map_err(StartupStep::OpeningDirectory.failed())?;
    check_version(needed)?;
    stores.machine.start().map_err(StartupStep::StartingMachine.failed())?;
    stopping_on_failure(stores.machine, || {
        let mut names = machine_name::of(dir, stores.machine)?;
        if let Some(engine) = config.storage.engine {
            names.backend = engine.to_string();
        }
        let recorded = stores.dir.map_or(Ok(None), |dir| machine_name::check(dir, &names))?;
        claim_state(dir, stores.machine, cluster).map_err(StartupStep::StartingMachine.failed())?;
        let snapshots = Arc::new(open_snapshots(stores.dir, config.snapshot.kept, cluster)?);
        snapshots.require_version(needed);
        check_version(snapshots.needed_version())?;
        let is_name_missing = match recorded {
            Some(recorded) => recorded != names.state_machine,
            None if stores.dir.is_none() => false,
            None => machine_name::check_unnamed(dir, &names, stores.machine, stores.log, &snapshots, runtime)?,
        };
        if let Some(dir) = stores.dir {
            let state = State { machine: stores.machine, log: stores.log, snapshots: &snapshots, runtime };
            ReplayGuard::check(dir, &state).map_err(StartupStep::StartingMachine.failed())?;
        }
        let mut restored = restore(stores, hard_state, &snapshots, (dir, stage), runtime)
            .map_err(StartupStep::RestoringState.failed())?;
        let mut raft = config.raft_config();
        if stage == Some(Stage::Rejoining) || config.cluster.id.is_some() || raft.join {
            // A cluster exists, so this directory must not found another one.
            (raft.join, raft.founders) = (true, Vec::new());
        }
        admit::history(dir, &raft, &restored, stores.log.is_in_doubt())
            .map_err(|error| with_adoption_advice(error, &restored, stores.machine))?;
        let access_floor = Arc::new(super::access_replay::restore(config, stores, &mut restored, stage, runtime));
        let applied = label(&restored);
        let mut boot = boot()?;
        boot.cluster = cluster_id::founded(boot.cluster, unix_time_ms());
        let log = restored.log.clone();
        let mut core = Driver::new(raft, restored, boot, clock.now())?;
        let copy = stores.dir.map_or(Ok(None), admit::read_copy)?;
        // Only the doubt about a damaged tail makes a sole voter wait.
        let waits_alone = stores.log.is_in_doubt() && core.status(clock.now()).membership.voters().count() == 1;
        if copy.is_some() && !waits_alone {
            core.handle(clock.now(), Input::Copy);
        } else if stores.log.is_in_doubt() {
            tracing::warn!(
                "the log is in doubt, because a damaged tail was discarded; this node stays out of elections for now"
            );
            core.handle(clock.now(), Input::LogInDoubt);
        }
        let recorded = identity.map(|owner| lineage::read(dir, owner));
        core.handle(clock.now(), Input::RecordedLineage(recorded.unwrap_or_default()));
        if let Some(why) = ahead.clone() {
            core.handle(clock.now(), Input::StorageFailed { why });
        }
        Ok(Recovered {
            core,
            hard_state,
            log,
            snapshots,
            applied,
            access_floor,
            names,
            is_name_missing,
            repair,
            ahead,
            copy,
        })
    })
}

/// Runs `work` on a state machine that has been started, and stops it if that fails. Nothing else stops it before the node runs.
pub(super) fn stopping_on_failure<T>(
    machine: &Machine,
    work: impl FnOnce() -> Result<T, StartupError>,
) -> Result<T, StartupError> {
    work().inspect_err(|_| {
        if let Err(error) = machine.stop() {
            tracing::warn!(%error, "the state machine did not stop cleanly");
        }
    })
}

/// Tells the state machine its cluster, unless it has the state of another one. `cluster` is 0 if the node has none yet. Blocks.
pub(crate) fn claim_state(dir: &Path, machine: &Machine, cluster: u128) -> Result<(), Error> {
    // Also without a cluster: this fails for a database that must be adopted first.
    let recorded = unless_panic(dir, || machine.recorded_cluster())?;
    admit::state(dir, machine.state_noun(), recorded, cluster)?;
    if cluster != 0 {
        machine.set_cluster(cluster);
    }
    Ok(())
}

/// A custom state machine with a position and no log may be an existing database, or the state of a member that has lost its log.
fn with_adoption_advice(mut error: StartError, restored: &Restored, machine: &Machine) -> StartError {
    if let StartError::LogBehindState { log, .. } = &mut error
        && restored.log.last.index == 0
        && machine.may_have_initial_state()
    {
        log.push_str(
            " (if the state is an existing database, run the `adopt` command or recovery::adopt on one node, and start the \
             others with empty directories)",
        );
    }
    error
}

fn open_snapshots(dir: Option<&Path>, kept: usize, cluster: u128) -> Result<SnapshotStore, StartupError> {
    match dir {
        Some(dir) => {
            SnapshotStore::open(&dir.join(SNAPSHOTS), kept, cluster).map_err(StartupStep::ReadingSnapshots.failed())
        }
        None => Ok(SnapshotStore::temporary(volatile::place(boot()?.seed), kept)),
    }
}

/// What survived, once log and state machine are in step with the snapshots.
fn restore(
    stores: Stores<'_>,
    hard_state: Option<HardState>,
    snapshots: &SnapshotStore,
    (dir, stage): (&Path, Option<Stage>),
    runtime: &Handle,
) -> Result<Restored, Error> {
    let Stores { log, machine, .. } = stores;
    let summary = || unless_panic(dir, || runtime.block_on(log.summary()));
    let mut restored =
        Restored { hard_state, log: summary()?, last_applied: machine.last_applied(), ..Restored::default() };
    if let Some((record, path)) = snapshots.marked() {
        let at = record.at();
        let step = restored.resume(at);
        tracing::info!(index = at.index, ?step, "found an interrupted snapshot installation");
        let is_repair = stage == Some(Stage::Installing);
        let is_installed = match step {
            // The state may be wrong, so it is replaced however far it has advanced.
            _ if is_repair => {
                install(machine, &record, &path, true, runtime)?;
                reached("installed");
                true
            }
            Resume::Discard => false,
            Resume::Install => install_marked(machine, &record, path, dir, runtime)?,
            Resume::Purge => true,
        };
        if is_installed {
            snapshots.installed(at);
            unless_panic(dir, || runtime.block_on(log.purge(at)))?;
            if is_repair {
                reached("purged");
            }
            snapshots.purged(at);
            restored.log = summary()?;
        } else {
            snapshots.discard(at, false);
        }
    }
    restored.last_applied = with_term_from_log(machine, &restored.log);
    let is_lost =
        restored.last_applied.index == 0 && !has_initial_state(machine, &mut restored, snapshots, dir, stage)?;
    // The machine's last writes before a crash may be lost, and the log that would give them again purged. Unless the newest snapshot
    // holds the state and reaches the purge boundary, the start is then refused.
    let purged = restored.log.purged.index;
    if (restored.last_applied.index < purged || is_lost)
        && let Some((record, path)) = snapshots.newest_path().filter(|(record, _)| record.at().index >= purged)
    {
        tracing::info!(
            index = record.at().index,
            "the state machine's last applied entry precedes the start of the log; restoring the state from a snapshot"
        );
        // The snapshot stays until a newer one exists, so the next start can do the same.
        install(machine, &record, &path, false, runtime)?;
        // A custom state machine in memory may have no marker at all.
        restored.last_applied = if machine.has_exact_position() { machine.last_applied() } else { record.at() };
    } else if is_lost && purged == 0 {
        return Err(Error::corrupt(format!(
            "the state lacks the data that the log began with, and the log cannot rebuild it. Mount the state's volume, or \
             move the database back from damaged/ if a repair has set it aside. If the program's initial state has changed \
             on purpose, delete {}",
            dir.join(INITIAL_STATE).display()
        )));
    }
    let Some(record) = snapshots.newest() else { return Ok(restored) };
    restored.snapshot = Some((record.at(), record.metadata.membership.clone()));
    Ok(restored.configured_at(snapshots.configured_at(record.at())))
}

/// Whether a state machine without a position may hold the state that the log began with. An adopted state that is intact gets its
/// position in `restored`.
fn has_initial_state(
    machine: &Machine,
    restored: &mut Restored,
    snapshots: &SnapshotStore,
    dir: &Path,
    stage: Option<Stage>,
) -> Result<bool, Error> {
    let Some(identity) = restored.hard_state.and_then(|state| state.identity) else { return Ok(true) };
    let record = initial_state::Record::read(dir, identity.incarnation)?;
    let Some(first) = record.and_then(initial_state::Record::accepted) else { return Ok(true) };
    if restored.log.purged.index == 0 {
        let is_replaced = stage == Some(Stage::Rebuilding) && !first.matches(&Outline::best_of(machine));
        return Ok(!is_replaced && !first.is_lost_in(machine));
    }
    let is_intact = snapshots.newest().is_some_and(|record| record.at() == INITIAL)
        && first.is_confirmed_by(&Outline::best_of(machine));
    if is_intact {
        restored.last_applied = INITIAL;
    }
    Ok(is_intact)
}

/// Installs the snapshot that is marked; false: the machine refuses the file, and its old state stays.
fn install_marked(
    machine: &Machine,
    record: &Record,
    path: PathBuf,
    dir: &Path,
    runtime: &Handle,
) -> Result<bool, Error> {
    match verify_directory(record, &path)
        .and_then(|()| initial_state::keep_copy(machine, dir, runtime))
        .and_then(|()| runtime.block_on(install_snapshot(machine, &record.metadata, path)))
    {
        Ok(()) => Ok(true),
        // The snapshot has the newest state, which a salvage can install in a temporary store.
        Err(error @ Error::Unsupported { .. }) if restore_marker::is_set(dir, READ_ONLY) => Err(error),
        Err(error @ (Error::Corrupt { .. } | Error::Invalid { .. } | Error::Unsupported { .. })) => {
            tracing::error!(%error, "failed to install a received snapshot; keeping the previous state");
            Ok(false)
        }
        // Discarding the file makes room, and the leader sends a snapshot again.
        Err(error @ Error::NoSpace { .. }) => {
            tracing::warn!(%error, "failed to install a received snapshot; keeping the previous state");
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Installs a snapshot. If that fails, the file's checksum decides whether it is damaged, because a state machine cannot tell a
/// damaged file from one in another format.
fn install(machine: &Machine, record: &Record, path: &Path, is_durable: bool, runtime: &Handle) -> Result<(), Error> {
    #[cfg(feature = "embedded")]
    if machine.memory_bytes().is_some() {
        crate::host::data_fit::check_file(path).map_err(crate::host::data_fit::as_error)?;
    }
    verify_directory(record, path)?;
    let Err(error) = runtime.block_on(load_snapshot(machine, &record.metadata, path, is_durable)) else {
        return follow_snapshot(machine, record.at());
    };
    let mut sum = d_engine_core::snapshot::ChecksumWriter::new(std::io::sink());
    let is_intact = match std::fs::File::open(path).and_then(|mut file| std::io::copy(&mut file, &mut sum)) {
        // The node has no checksums of a local snapshot's links, so only the state machine can find damage in them.
        // `OnDisk` also finds the damage that a database had before the node hashed its copy.
        _ if record.metadata.is_directory => {
            record.is_portable() && machine.link().is_none() || !crate::damage::is_damage(&error)
        }
        Ok(_) => sum.finish().1 == record.digest,
        Err(missing) if missing.kind() == std::io::ErrorKind::NotFound => false,
        Err(_) => return Err(error),
    };
    let path = path.display();
    Err(match () {
        () if !is_intact => Error::corrupt(format!("{path}: {error}")),
        // The built-in state machine reads its own format, so there the damage is in its store.
        () if crate::damage::is_damage(&error) && !machine.has_versioned_formats() => Error::unsupported(format!(
            "the state machine rejects the intact snapshot {path} ({error}); run a version that can read its format"
        )),
        () => error,
    })
}

/// The state machine's checksum of a directory need not cover the contents, so the node verifies them before it passes `path` on.
fn verify_directory(record: &Record, path: &Path) -> Result<(), Error> {
    if record.metadata.is_directory { verify(parent(path), &mut ()).map(drop) } else { Ok(()) }
}

/// The last applied entry with the configuration as of it.
fn label(restored: &Restored) -> Label {
    let at = restored.last_applied;
    let LogSummary { memberships, .. } = &restored.log;
    let in_log = memberships.iter().rev().find(|(index, _)| *index <= at.index).cloned();
    let in_snapshot = || restored.snapshot.clone().map(|(at, membership)| (at.index, membership));
    let configuration = in_log.or_else(in_snapshot).map(|(index, membership)| Configuration { index, membership });
    Label { at, configuration: configuration.map(Arc::new) }
}

/// Records a new identity for a directory that has never voted or stored an entry. Blocks.
pub(super) fn begin_incarnation(meta: &dyn MetaStore, node: NodeId) -> Result<(), StartupError> {
    let state = HardState::new(0, None, Some(Identity::unformed(node, boot()?.incarnation)));
    meta.save_hard_state(&state).and_then(|()| meta.flush()).map_err(StartupError::storage("recording the node id"))
}

/// Random numbers of this start, from the operating system.
pub(crate) fn boot() -> Result<Boot, StartupError> {
    let random = || {
        getrandom::u64().map_err(|error| {
            StartupError::system("getting random numbers from the operating system")(std::io::Error::other(error))
        })
    };
    let wide = || Ok::<_, StartupError>(u128::from(random()?) << 64 | u128::from(random()?));
    Ok(Boot { seed: random()?, incarnation: wide()?, cluster: wide()? })
}

#[cfg(test)]
#[cfg(feature = "embedded")]
mod tests {
    use super::*;

    use d_engine_core::{ClusterSettings, Entry, EntryKind, Identity, LogId, Member, MemberKind, Membership};
    use d_engine_core::{SnapshotChecksum, StateMachine as _, StorageEngine as _};
    use d_engine_file::{FileKvStore, FileStorageEngine};
    use d_engine_kv::KvStateMachine;
    use d_engine_mem::MemKvStore;
    use d_engine_raft::Role;
    use d_engine_types::KvCommand;

    use crate::remote::overlay::Overlay;
    use crate::util::clock::BootClock;

    const CLUSTER: u128 = 7;
    const AT: LogId = LogId { term: 3, index: 9 };

    fn membership() -> Membership {
        let member = |node| Member::new(node, u128::from(node) * 10, format!("n{node}:1"), MemberKind::Voter);
        Membership::new(CLUSTER, vec![member(1), member(2)], ClusterSettings::new(500, 500, 1))
    }

    fn put(index: u64, term: u64) -> Entry {
        let command = KvCommand::Put { key: "k".into(), value: format!("{index}").into() };
        Entry::new(index, term, EntryKind::Command, command.encode())
    }

    /// A follower whose log ends with entries that a newer leader replaced, in the terms before the snapshot's.
    fn follower(runtime: &Handle, dir: &Path, hard_state_term: u64) {
        let engine = FileStorageEngine::open(dir.join("log")).unwrap();
        let identity = Identity::unformed(1, 10).form(CLUSTER);
        engine.meta_store().save_hard_state(&HardState::new(hard_state_term, None, Some(identity))).unwrap();
        let mut entries = vec![Entry::new(1, 1, EntryKind::Membership, membership().encode())];
        entries.extend((2..=12).map(|index| put(index, 2)));
        runtime.block_on(engine.log_store().persist_entries(entries)).unwrap();
        runtime.block_on(engine.log_store().flush()).unwrap();
    }

    /// The snapshot of a leader, received, verified and marked; then the node was killed.
    fn receive(runtime: &Handle, dir: &Path) {
        let source = KvStateMachine::new(MemKvStore::new()).unwrap();
        runtime.block_on(source.apply((2..=9).map(|index| put(index, 3)).collect())).unwrap();
        let made = tempfile::tempdir().unwrap();
        let sum = runtime.block_on(source.generate_snapshot_data(made.path().to_path_buf(), AT)).unwrap();
        let bytes = std::fs::read(made.path().join("snapshot.bin")).unwrap();
        let metadata = d_engine_core::SnapshotMetadata::new(AT, membership(), sum, bytes.len() as u64);
        let digest = SnapshotChecksum::new(sum.as_ref().try_into().unwrap());
        let store = SnapshotStore::open(&dir.join("snapshots"), 1, CLUSTER).unwrap();
        let (turn, _) = store.begin_receiving(Record::portable(metadata, digest)).unwrap();
        store.receive(turn, 0, &bytes).unwrap();
        store.mark_received(turn).unwrap();
    }

    fn machine(dir: &Path) -> Arc<Machine> {
        Machine::of(Arc::new(KvStateMachine::new(FileKvStore::open(dir.join("kv")).unwrap()).unwrap()))
    }

    /// Starts as after a kill, once `meanwhile` is done; gives the applied index, the purge boundary and what is marked.
    fn start(runtime: &Handle, dir: &Path) -> (u64, LogId, bool) {
        let engine = FileStorageEngine::open(dir.join("log")).unwrap();
        let (log, meta, machine) = (engine.log_store(), engine.meta_store(), machine(dir));
        let stores = Stores { log: &*log, meta: &*meta, machine: &machine, dir: Some(dir) };
        let config = NodeConfig::new(1, dir);
        let recovered = recover(&config, stores, &BootClock, runtime).unwrap();
        let status = recovered.core.status(BootClock.now());
        assert_eq!((status.role, &status.membership), (Role::Follower, &membership()));
        (machine.last_applied().index, log.purged(), recovered.snapshots.marked().is_some())
    }

    #[test]
    fn a_start_goes_on_with_an_installation_at_the_first_step_that_was_not_done() {
        let tokio = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let runtime = tokio.handle();
        for steps_done in 0..=2 {
            let dir = tempfile::tempdir().unwrap();
            follower(runtime, dir.path(), 3);
            receive(runtime, dir.path());
            if steps_done >= 1 {
                let store = SnapshotStore::open(&dir.path().join("snapshots"), 1, CLUSTER).unwrap();
                let (record, path) = store.marked().unwrap();
                runtime.block_on(machine(dir.path()).apply_snapshot_from_file(&record.metadata, path)).unwrap();
            }
            if steps_done >= 2 {
                let engine = FileStorageEngine::open(dir.path().join("log")).unwrap();
                runtime.block_on(engine.log_store().purge(AT)).unwrap();
            }
            assert_eq!(start(runtime, dir.path()), (9, AT, false), "{steps_done} steps were done");
            assert_eq!(start(runtime, dir.path()), (9, AT, false), "and again");
        }
    }

    #[test]
    fn a_read_only_store_does_not_drop_a_received_snapshot() {
        let tokio = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let dir = tempfile::tempdir().unwrap();
        receive(tokio.handle(), dir.path());
        let snapshots = SnapshotStore::open(&dir.path().join("snapshots"), 1, CLUSTER).unwrap();
        let install = || {
            let (record, path) = snapshots.marked().unwrap();
            let machine = Machine::of(Arc::new(KvStateMachine::new(Overlay::over(None)).unwrap()));
            install_marked(&machine, &record, path, dir.path(), tokio.handle())
        };
        assert!(!install().unwrap(), "a running node keeps its previous state");
        std::fs::write(dir.path().join(READ_ONLY), "a copy").unwrap();
        assert!(matches!(install(), Err(Error::Unsupported { .. })));
    }

    #[test]
    fn a_snapshot_of_a_term_that_was_not_remembered_is_dropped() {
        let tokio = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let dir = tempfile::tempdir().unwrap();
        follower(tokio.handle(), dir.path(), 2);
        receive(tokio.handle(), dir.path());
        assert_eq!(start(tokio.handle(), dir.path()), (0, LogId::default(), false));
    }
}
