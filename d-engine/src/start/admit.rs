//! Decides whether a node may start on its data directory. Nothing here writes.
//!
//! The rules are grouped by what must be known. A start applies each group before the step that would act on it, and takes the facts
//! from its open stores. [`check`](crate::NodeBuilder::check) applies the same groups in the same order to what it can read from the files.
//!
//! | Rules | Need | Precede |
//! |---|---|---|
//! | [`markers`] | The markers | Any repair |
//! | [`backend`] | The labels, and which files exist | Opening or creating the log |
//! | [`log`] | The hard state, and whether the log is empty | Opening the state, and founding or joining a cluster |
//! | [`founding`] | The settings, and that no cluster has called | Founding a cluster alone |
//! | [`state`] | The cluster that the state records | Changing the state |
//! | [`history`], [`progress`] | The log, the snapshots and the state's position | Running consensus |
//!
//! A rule that is added to a group reaches both. A new group needs a call in the start, and another in `check.rs`. A marker that must also
//! stop the offline tools, or a node that has waited to join, belongs in `data_dir/restore_marker.rs`.
//!
//! A file is read only if a rule needs it, because the error of an unreadable one selects a repair.

use std::path::Path;

use d_engine_api::PartNames;
use d_engine_core::{Error, HardState, LogSummary, StoreLocation};
use d_engine_raft::{Restored, StartError};

use super::copies::take_over_advice;
use super::sources::Sources;
use crate::backend::AnyBackend;
use crate::config::Engine;
use crate::damage::{Damage, Marker, Stage, ahead};
use crate::data_dir::contents::check_unused;
use crate::data_dir::engine_name::{label_of, name_of, unknown_engine};
use crate::data_dir::identity_file::{Expected, check_cluster};
use crate::data_dir::init::is_initialised;
use crate::data_dir::location::Copied;
use crate::data_dir::traces::{self, Log};
use crate::data_dir::{machine_name, restore_marker};
use crate::error::{REBUILD_REMEDY, StartupStep};
use crate::file_names::{INCOMING, KV, LOG};
use crate::{NodeConfig, StartupError};

/// Refuses a directory that an offline operation has marked, that shares its stores, or whose repair is not allowed. Returns the marker of a
/// repair that has steps left which need the stores to be closed.
pub(super) fn markers(sources: &Sources, config: &NodeConfig) -> Result<Option<Marker>, StartupError> {
    let dir = &config.node.data_dir;
    restore_marker::check(dir)?;
    if sources.is_volatile(config) {
        return Ok(None);
    }
    copy(sources, config)?;
    let Some(marker) = read_marker(config)?.filter(|marker| is_due(dir, marker)) else { return Ok(None) };
    repair(dir, &marker)?;
    if matches!(marker.stage, Stage::Found(Damage::Diverged | Damage::Lost)) && !config.repair.automatic {
        let id = config.given_id().map_or("ID".to_owned(), |id| id.to_string());
        let why = format!(
            "{} is marked for repair: {}. Start the node with repair.automatic = true, or start it with an empty data \
             directory and run `d-engine member replace {id} {id} ADDRESS`",
            dir.display(),
            marker.why
        );
        return Err(StartupError::Damaged { why });
    }
    Ok(Some(marker))
}

/// Refuses a copy that could write to its original's stores. Those on a server have [claims](crate::remote::claims) of their own.
fn copy(sources: &Sources, config: &NodeConfig) -> Result<(), StartupError> {
    let dir = &config.node.data_dir;
    let Some(copy) = read_copy(dir)? else { return Ok(()) };
    let path = dir.display().to_string();
    if let Some(file) = copy.shared_file() {
        let why = format!(
            "{path} is a copy, but {} is a link to a file of another directory, which the node would change too. Delete the \
             other directory, or copy the contents, as `cp -aL` does",
            file.display()
        );
        return Err(StartupError::NotOwner { path, why });
    }
    let backend = select_backend(sources, config).ok().map(|(backend, _)| backend);
    let is_opened = sources.storage.is_none() || sources.opens_kv();
    match backend.filter(|it| is_opened && matches!((it.store_location)(), StoreLocation::Unknown)) {
        Some(backend) if !copy.is_replacement() => {
            let why = format!(
                "{path} is a copy, and may share its stores with the original, because the backend \"{}\" does not implement \
                 Backend::store_location. If it replaces the original, {}",
                backend.name,
                take_over_advice(dir)
            );
            Err(StartupError::NotOwner { path, why })
        }
        _ => Ok(()),
    }
}

pub(super) fn read_copy(dir: &Path) -> Result<Option<Copied>, StartupError> {
    Copied::find(dir).map_err(StartupStep::OpeningDirectory.failed())
}

pub(super) fn read_marker(config: &NodeConfig) -> Result<Option<Marker>, StartupError> {
    Marker::read(&config.node.data_dir).map_err(StartupStep::OpeningDirectory.failed())
}

fn is_due(dir: &Path, marker: &Marker) -> bool {
    match marker.stage {
        Stage::Found(_) | Stage::SettingAside => true,
        Stage::Installing => dir.join(INCOMING).symlink_metadata().is_ok(),
        Stage::Rebuilding | Stage::Rejoining => false,
    }
}

/// Refuses to repair a directory that may hold the only copy of committed entries.
pub(super) fn repair(dir: &Path, marker: &Marker) -> Result<(), StartupError> {
    match ahead::read(dir, None).map_err(StartupStep::OpeningDirectory.failed())? {
        Some(ahead) => {
            Err(StartupError::Damaged { why: format!("{}. It is not repaired, because {ahead}", marker.why) })
        }
        None => Ok(()),
    }
}

/// Returns the backend for the missing stores, unless the data directory belongs to another backend, state machine or program, or has
/// lost the files of its log.
pub(crate) fn backend(sources: &Sources, config: &NodeConfig) -> Result<AnyBackend, StartupError> {
    let dir = &config.node.data_dir;
    let (backend, creates_log) = select_backend(sources, config)?;
    config.storage.options.check(backend)?;
    if backend.is_volatile {
        return Ok(backend);
    }
    // A name that is not known yet is checked once the state machine has started.
    if let Some(machine) = sources.machine_name() {
        machine_name::check(dir, &PartNames::new(backend.name, machine))?;
    }
    if creates_log {
        check_unused(dir, backend.name, sources.is_machine_given() || sources.is_adopting)?;
    }
    // Opening would create a log where the missing one belongs.
    if sources.storage.is_none() && (creates_log || traces::is_local(backend.name)) && traces::has_no_files(dir, LOG) {
        traces::check(dir, Log::Absent { opens_kv: sources.opens_kv() })?;
    }
    Ok(backend)
}

/// Returns the backend, unless the data directory belongs to another one, and whether the directory has no log yet.
pub(super) fn select_backend(sources: &Sources, config: &NodeConfig) -> Result<(AnyBackend, bool), StartupError> {
    let dir = &config.node.data_dir;
    let wanted = sources.backend.map(|backend| Engine::named(backend.name)).or(config.storage.engine);
    // Data that outlives its log would prevent the next start.
    #[cfg(feature = "embedded")]
    if wanted.is_none() && sources.storage.as_ref().is_some_and(|storage| storage.is_volatile) {
        return Ok((AnyBackend::of::<d_engine_mem::Memory>(), false));
    }
    let opening = || StartupStep::OpeningDirectory.failed();
    // A log that the caller has opened says nothing about the backend for the data.
    let found = if sources.storage.is_some() && wanted.is_some() { label_of(dir) } else { name_of(dir) };
    let found = found.map_err(opening())?;
    let creates_log = found.is_none() && sources.storage.is_none();
    let engine = match (found, wanted) {
        (None, wanted) => wanted.unwrap_or(Engine::File),
        (Some(found), Some(wanted)) if found == wanted.name() => wanted,
        // Both engines have the same log, and nothing else is left to distinguish them.
        (Some(found), Some(Engine::Rocksdb))
            if found == Engine::File.name() && matches!(label_of(dir), Ok(None)) && traces::has_no_files(dir, KV) =>
        {
            Engine::Rocksdb
        }
        (Some(found), wanted) => match (found.parse::<Engine>(), wanted) {
            (Ok(found), Some(wanted)) if found != wanted => {
                return Err(StartupError::OtherEngine { path: dir.display().to_string(), found, wanted });
            }
            (Ok(found), _) => found,
            (Err(_), _) => return Err(opening()(unknown_engine(dir, &found))),
        },
    };
    let backend = sources.backend.or_else(|| engine.backend()).ok_or(StartupError::NoEngine { engine })?;
    Ok((backend, creates_log))
}

/// Refuses the log of an unexpected cluster, or of one that was founded next to an older one. `is_empty` means that a durable log has no
/// entries, which is refused if the directory has had another one.
pub(super) fn log(
    dir: &Path,
    expected: Option<&Expected>,
    hard_state: Option<HardState>,
    is_empty: bool,
) -> Result<(), StartupError> {
    check_cluster(dir, cluster_of(hard_state), expected)?;
    if is_empty { traces::check(dir, Log::Empty(hard_state)) } else { Ok(()) }
}

/// Refuses to found a cluster alone where other machines can reach it, unless the operator has said so. The node's volume may be missing.
pub(super) fn founding(config: &NodeConfig) -> Result<(), StartupError> {
    let dir = &config.node.data_dir;
    if config.is_for_other_machines() && !config.cluster.new && !is_initialised(dir) {
        return Err(StartupError::NoCluster { path: dir.display().to_string() });
    }
    Ok(())
}

/// Returns 0 if the node belongs to no cluster yet.
pub(super) fn cluster_of(hard_state: Option<HardState>) -> u128 {
    hard_state.and_then(|state| state.identity).map_or(0, |identity| identity.cluster)
}

/// Refuses a state that has `recorded` another cluster than that of the log. `noun` names the state.
///
/// Such a state counts as damaged, because the log can rebuild the right one.
pub(super) fn state(dir: &Path, noun: &str, recorded: Option<u128>, cluster: u128) -> Result<(), Error> {
    match recorded.filter(|other| cluster != 0 && *other != cluster) {
        Some(other) => Err(Error::corrupt(format!(
            "{}: the {noun} belongs to cluster {other:032x}, but the log belongs to cluster {cluster:032x}{REBUILD_REMEDY}",
            dir.display()
        ))),
        None => Ok(()),
    }
}

/// Refuses the directory of another node, and a hard state, log, snapshot and state that no sequence of crashes can leave together.
pub(super) fn history(
    dir: &Path,
    raft: &d_engine_raft::Config,
    restored: &Restored,
    is_in_doubt: bool,
) -> Result<(), StartError> {
    restored.check(raft)?;
    let last = restored.log.last;
    // After a crash, the state may be too old to reveal an older copy of the log.
    match restored.snapshot.as_ref().filter(|(at, _)| at.index > last.index && !is_in_doubt) {
        Some((at, _)) => Err(StartError::LogIncomplete {
            why: format!("the log ends at entry {last}, but a snapshot in {} includes entry {at}", dir.display()),
        }),
        None => Ok(()),
    }
}

/// Refuses stores that have lost a vote or entries since a failure in the previous run. A recovery accepts that loss, and skips this.
pub(super) fn progress(
    dir: &Path,
    hard_state: Option<HardState>,
    log: &LogSummary,
    is_in_doubt: bool,
) -> Result<(), StartupError> {
    let shortfall = crate::damage::progress::shortfall(dir, hard_state, log, is_in_doubt);
    match shortfall.map_err(StartupStep::OpeningDirectory.failed())? {
        Some(why) => Err(StartError::LogIncomplete { why }.into()),
        None => Ok(()),
    }
}

/// Refuses a checkpoint of the file backend that does not fit in memory. Returns whether it precedes the log, which starts after
/// `purged`, so that a snapshot replaces it unread. One that is unreadable or belongs to another cluster is loaded, which reports it.
#[cfg(feature = "embedded")]
pub(super) fn checkpoint(dir: &Path, purged: u64, cluster: Option<u128>) -> Result<bool, StartupError> {
    let path = d_engine_file::FileKvStore::checkpoint_path(&dir.join(KV));
    let is_outdated = purged > 0
        && d_engine_kv::checkpoint_position(&path)
            .is_ok_and(|(applied, recorded)| applied.index < purged && (recorded.is_none() || recorded == cluster));
    if !is_outdated {
        crate::host::data_fit::check_file(&path).map_err(|why| StartupError::DataExceedsMemory { why })?;
    }
    Ok(is_outdated)
}
