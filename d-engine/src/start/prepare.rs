//! Recovers a node that has been admitted, and makes the last changes to its directory before it runs.

use std::sync::Arc;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::{HardState, Identity, MetaStore as _};
use tokio::runtime::Handle;

use super::open::Opened;
use super::recover::{Recovered, Stores, recover, stopping_on_failure};
use super::{Setup, admit, copies};
use crate::StartupError;
use crate::apply::initial_state::InitialState;
use crate::apply::replay_guard::{ReplayGuard, State};
use crate::damage::progress::ProgressFile;
use crate::damage::{Journal, Marker, Method, Stage, ahead};
use crate::data_dir::identity_file::Expected;
use crate::data_dir::location::Location;
use crate::data_dir::{machine_name, restore_marker, second_cluster, stale};
use crate::disk::hard_state::RememberedMeta;
use crate::error::StartupStep;
use crate::machine::Machine;
use crate::remote::Holder;
use crate::view::versions::{Versions, version_of};

/// A node that only lacks its threads and connections.
pub(super) struct Prepared {
    pub(super) recovered: Recovered,
    pub(super) meta: Arc<RememberedMeta>,
    pub(super) journal: Journal,
    pub(super) versions: Versions,
    pub(super) initial_state: Option<InitialState>,
    pub(super) replay_guard: Option<ReplayGuard>,
    pub(super) location: Option<Arc<Location>>,
}

/// Starts the state machine, and stops it again after a failure. Blocks.
pub(super) fn prepare(setup: &Setup, runtime: &Handle) -> Result<Prepared, StartupError> {
    let Setup { config, stores: Opened { storage, machine, dir, store_dirs, claims, .. }, environment, .. } = setup;
    let check_dirs =
        || dir.iter().flat_map(|dir| [dir].into_iter().chain(store_dirs)).try_for_each(StartupError::if_replaced);
    let path = dir.as_ref().map(OpenDirectory::path);
    // An empty node may have waited for a long time.
    path.map_or(Ok(()), restore_marker::check)?;
    check_dirs()?;
    let log = &*storage.log;
    let meta = Arc::new(RememberedMeta::new(Arc::clone(&storage.meta)));
    let recovered = recover(config, Stores { log, meta: &*meta, machine, dir: path }, &*environment.clock, runtime)?;
    stopping_on_failure(machine, || {
        check_flush(machine)?;
        let status = recovered.core.status(environment.clock.now());
        if let Some(copy) = recovered.copy.as_ref().filter(|_| environment.router.is_none()) {
            copies::check_address(copy, config, status.node, &status.membership)?;
            runtime.block_on(copies::check_original_is_down(copy, config, &status))?;
        }
        let mut journal = path.map(Journal::open).unwrap_or_default();
        // This also proves that the snapshots and the journal were opened in the same directory as the stores.
        check_dirs()?;
        if let Some(dir) = dir {
            admit::progress(dir.path(), recovered.hard_state, &recovered.log, log.is_in_doubt())?;
            let progress = ProgressFile::open(dir, recovered.hard_state, recovered.log.last);
            let progress = progress.map_err(StartupStep::OpeningDirectory.failed())?;
            // Only the disk thread reports its writes.
            if !storage.never_waits {
                journal.progress = progress;
            }
        }
        machine.prepare_to_serve().map_err(StartupStep::StartingMachine.failed())?;

        let Identity { node, incarnation, .. } = status.identity;
        let existing = dir.as_ref().filter(|dir| dir.path().is_dir());
        // From here on, the node writes files that are traces of a hard state (`data_dir/traces.rs`).
        if recovered.hard_state.is_none() && existing.is_some() {
            let first = HardState::new(0, None, Some(Identity::unformed(node, incarnation)));
            meta.save_hard_state(&first).map_err(StartupStep::CreatingDirectory.failed())?;
        }
        if let Some(dir) = dir {
            tidy(dir, &recovered, setup.expected.as_ref());
        }
        finish_repair(&journal, recovered.repair.as_ref());

        let applied = recovered.applied.at.index;
        let versions =
            Versions::open(existing, version_of(&***machine), recovered.snapshots.needed_version(), applied > 0);
        let versions = versions.map_err(StartupStep::OpeningDirectory.failed())?;
        let initial_state = measure_initial_state(machine, &recovered, dir.as_ref(), incarnation);
        let initial_state = initial_state.map_err(StartupStep::StartingMachine.failed())?;
        claims.iter().try_for_each(|claim| claim.begin(Holder::of(&status)))?;
        let location = existing.map(|dir| Arc::new(Location::new(dir.clone(), config.advertised())));
        location.iter().for_each(|location| location.renew(&status));
        let state = State { machine, log, snapshots: &recovered.snapshots, runtime };
        let replay_guard = dir.as_ref().and_then(|dir| ReplayGuard::begin(dir, &state, applied));
        Ok(Prepared { recovered, meta, journal, versions, initial_state, replay_guard, location })
    })
}

/// Refuses a durable state that cannot be flushed. Any other failure may pass, and only delays a purge. Blocks.
fn check_flush(machine: &Machine) -> Result<(), StartupError> {
    if machine.has_own_database()
        && let Err(error @ d_engine_core::Error::Unsupported { .. }) = machine.flush()
    {
        return Err(StartupStep::StartingMachine.failed()(error));
    }
    Ok(())
}

/// Records and removes what the next start can retry. Blocks.
fn tidy(dir: &OpenDirectory, recovered: &Recovered, expected: Option<&Expected>) {
    if expected.is_some_and(Expected::is_declared) {
        second_cluster::clear(dir.path());
    }
    if recovered.is_name_missing {
        machine_name::try_to_record(dir.path(), &recovered.names.state_machine);
    }
    if let Err(error) = dir.within(stale::remove) {
        tracing::warn!(%error, "cannot delete the key-value data of the last run; will retry at the next start");
    }
    if let Some(owner) = recovered.hard_state.and_then(|state| state.identity)
        && let Err(error) = dir.within(|dir| ahead::remove_foreign(dir, owner))
    {
        tracing::warn!(%error, "cannot remove another incarnation's marker; will retry at the next start");
    }
}

/// Records a repair that is complete once the state has been restored.
fn finish_repair(journal: &Journal, marker: Option<&Marker>) {
    let finished = match marker {
        Some(marker) if marker.stage == Stage::Rebuilding => journal.finish(marker, Method::Rebuild),
        Some(marker) if marker.stage == Stage::Installing => journal.finish(marker, Method::Snapshot),
        _ => Ok(()),
    };
    if let Err(error) = finished {
        tracing::warn!(%error, "cannot remove the marker of a completed repair; will retry at the next start");
    }
}

/// Measures a custom state machine that is about to apply the log from its first entry. Blocks.
fn measure_initial_state(
    machine: &Machine,
    found: &Recovered,
    dir: Option<&OpenDirectory>,
    incarnation: u128,
) -> d_engine_core::Result<Option<InitialState>> {
    if !machine.may_have_initial_state() || found.applied.at.index > 0 {
        return Ok(None);
    }
    let place = dir.filter(|dir| dir.is_open()).map(|dir| (dir.clone(), incarnation));
    InitialState::begin(machine, place, found.log.last.index == 0)
}
