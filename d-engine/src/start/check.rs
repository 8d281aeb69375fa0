//! Applies the rules of a start to the files of a data directory, without starting or changing anything.

use std::fmt;
use std::path::Path;

use d_engine_core::Error;
use d_engine_raft::Restored;

use super::inspect::{Inspection, Log};
use super::sources::Sources;
use super::{admit, copies, ports};
use crate::config::Engine;
use crate::damage::Stage;
use crate::data_dir::identity_file::Expected;
use crate::data_dir::traces;
use crate::error::StartupStep;
use crate::file_names::{KV, LOG};
use crate::remote::Remote;
use crate::remote::claims::Claim;
use crate::snapshots::store::check::{is_interrupted, verify};
use crate::standing::Layout;
use crate::util::fs::{io_error, parent};
use crate::{NodeConfig, StartupError};

/// The result of [`NodeBuilder::check`](crate::NodeBuilder::check).
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct StartCheck {
    /// What prevents a start. With `repair.automatic`, this includes the damage that a start would try to repair.
    pub problems: Vec<StartupError>,
    /// What only a start can check, and may still refuse.
    pub unchecked: Vec<Unchecked>,
}

/// A part of a data directory that cannot be checked without changing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unchecked {
    /// The log is in a database, or the program opens it.
    Log,
    /// The state is in a database, or belongs to a custom state machine.
    State,
    /// A repair or the installation of a snapshot was interrupted, and the start completes it first.
    Interrupted,
    /// The node has no cluster, and would not [found one](StartupError::NoCluster). Only a start hears whether a cluster calls it.
    Founding,
}

impl fmt::Display for Unchecked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Log => "the contents of the log were not checked; only a start detects lost entries",
            Self::State => {
                "the state was not checked; only a start detects one that is damaged, too old or another cluster's"
            }
            Self::Interrupted => "an interrupted repair or snapshot installation was not checked; a start completes it",
            Self::Founding => {
                "this node has no cluster, and waits for one to call it; to found one, run `d-engine init`"
            }
        })
    }
}

/// Blocks.
pub(crate) fn check(sources: &Sources, config: &NodeConfig) -> StartCheck {
    let mut unchecked = Vec::new();
    let checks = [
        config.check().map_err(StartupError::from),
        sources.check_consistent(config),
        sources.check_voter(config),
        directory(sources, config, &mut unchecked),
    ];
    let problems = checks.into_iter().filter_map(Result::err).chain(ports::problems(config));
    StartCheck { problems: problems.map(|error| error.advised_for(config)).collect(), unchecked }
}

fn directory(sources: &Sources, config: &NodeConfig, unchecked: &mut Vec<Unchecked>) -> Result<(), StartupError> {
    let dir = &config.node.data_dir;
    let is_volatile = sources.is_volatile(config);
    let expected = Expected::of(config, is_volatile)?;
    let repair = admit::markers(sources, config)?;
    if let Some(file) = config.node.identity_file.as_ref().filter(|file| !is_volatile && !file.exists()) {
        check_writable(parent(file)).map_err(StartupError::storage("creating node.identity_file"))?;
    }
    if sources.storage.is_some() && sources.is_machine_given() {
        unchecked.extend([Unchecked::Log, Unchecked::State]);
        return Ok(());
    }
    let backend = admit::backend(sources, config)?;
    config.storage.check_options(backend)?;
    if backend.is_volatile {
        return Ok(());
    }
    check_writable(dir).map_err(StartupStep::CreatingDirectory.failed())?;
    if let Some(remote) = Remote::of(backend, &config.storage.backend_options()) {
        for store in [LOG, KV] {
            Claim::of(&remote, dir, store)?.as_ref().map_or(Ok(()), Claim::check_original)?;
        }
    }

    let found = Inspection::of(dir, sources, backend);
    // This also matters before the restart of a running node, whose log is locked.
    if sources.opens_kv() && backend.name == Engine::File.name() {
        let log = found.as_ref().ok().and_then(|found| found.log.as_ref());
        let purged = log.map_or(0, |log| log.summary.purged.index);
        admit::checkpoint(dir, purged, log.map(|log| admit::cluster_of(log.hard_state)))?;
    }
    let found = found.map_err(StartupStep::OpeningLog.failed())?;
    let has_cluster = match &found.log {
        Some(log) => admit::cluster_of(log.hard_state) != 0,
        None => !traces::has_no_files(dir, LOG),
    };
    if !has_cluster && expected.is_none() && Layout::of(config).is_alone() && admit::founding(config).is_err() {
        unchecked.push(Unchecked::Founding);
    }
    let Some(log) = &found.log else {
        unchecked.extend([Unchecked::Log, Unchecked::State]);
        return Ok(());
    };
    admit::log(dir, expected.as_ref(), log.hard_state, log.summary.last.index == 0)?;
    match &found.state {
        Some(state) => admit::state(dir, "state", state.cluster, admit::cluster_of(log.hard_state))
            .map_err(StartupStep::StartingMachine.failed())?,
        None => unchecked.push(Unchecked::State),
    }
    if repair.is_some_and(|marker| !matches!(marker.stage, Stage::Found(_))) || is_interrupted(dir) {
        unchecked.push(Unchecked::Interrupted);
    } else {
        let raft = NodeConfig::new(node_id(config, log), dir).raft_config();
        let restored = restored(&found, log)?;
        admit::history(dir, &raft, &restored, log.is_in_doubt)?;
        let logged = restored.log.memberships.last().map(|(_, membership)| membership);
        let membership = logged.or(restored.snapshot.as_ref().map(|(_, membership)| membership));
        if let Some((copy, membership)) = admit::read_copy(dir)?.zip(membership) {
            copies::check_address(&copy, config, raft.node, membership)?;
        }
    }
    admit::progress(dir, log.hard_state, &log.summary, log.is_in_doubt)
}

/// Returns the ID with which the node would start.
fn node_id(config: &NodeConfig, log: &Log) -> u64 {
    let Some(stored) = log.hard_state.and_then(|state| state.identity) else { return 1 };
    // With seeds, a directory can change its ID until it belongs to a cluster.
    config.given_id().filter(|_| stored.cluster != 0 || !config.has_seeds()).unwrap_or(stored.node)
}

/// Returns what the recovery would pass to the consensus core. An unknown state is assumed to fit the log.
fn restored(found: &Inspection, log: &Log) -> Result<Restored, StartupError> {
    let purged = log.summary.purged;
    let mut last_applied = found.state.as_ref().map_or(purged, |state| state.applied);
    if let Some((record, path)) = &found.snapshot
        && last_applied.index < purged.index
        && record.at().index >= purged.index
        && record.holds_state()
    {
        verify(path, &mut ()).map_err(StartupStep::RestoringState.failed())?;
        last_applied = record.at();
    }
    let snapshot = found.snapshot.as_ref().map(|(record, _)| (record.at(), record.metadata.membership.clone()));
    Ok(Restored { hard_state: log.hard_state, log: log.summary.clone(), snapshot, last_applied })
}

/// Fails unless a directory can be written or created.
fn check_writable(dir: &Path) -> Result<(), Error> {
    let mut there = dir;
    while !there.exists() {
        there = parent(there);
    }
    let checked = if there.is_dir() { Ok(()) } else { Err(std::io::ErrorKind::NotADirectory.into()) };
    #[cfg(unix)]
    let checked = checked.and_then(|()| {
        use rustix::fs::{Access, access};
        Ok(access(there, Access::WRITE_OK | Access::EXEC_OK)?)
    });
    checked.map_err(io_error("writing to", there))
}
