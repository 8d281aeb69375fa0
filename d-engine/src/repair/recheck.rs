//! Checks whether the damage that a running node has marked is still there, and drops the marker if it is not.

use d_engine_core::{Error, Result, Scrubber};
use tokio::runtime::Handle;

use super::from_peer::Intact;
use super::{Repair, diagnosis};
use crate::backend::Storage;
use crate::damage::{Damage, Journal, Marker, Method, is_damage, unless_panic};
use crate::error::{StartupStep, blocking};
use crate::open::Parts;
use crate::{NodeConfig, StartupError};

impl Repair<'_> {
    /// Like [`choose`](Repair::choose), for the marker of an earlier run.
    pub(super) async fn recheck(&mut self, damage: Damage, parts: &Parts) -> Result<(), StartupError> {
        let dir = &self.config.node.data_dir;
        let may_pass = damage.may_pass() && !self.marker.has_diverged && !self.marker.has_begun(dir);
        if !may_pass || !self.is_readable(damage, parts).await? {
            return self.choose(damage, parts).await;
        }
        if self.marker.recurs(dir) {
            match self.choose(damage, parts).await {
                // A node whose files are readable does not wait for the others, which may need it for a quorum.
                Err(StartupError::RepairPending { .. } | StartupError::Damaged { .. })
                    if !self.marker.has_begun(dir) => {}
                chosen => return chosen,
            }
        }
        tracing::warn!(
            why = self.marker.why,
            "the damage is no longer found; starting without a repair. Check the disk"
        );
        self.on_disk(|dir, _| Marker::dismiss(dir)).await
    }

    /// Scrubs the stores that `damage` concerns.
    async fn is_readable(&self, damage: Damage, parts: &Parts) -> Result<bool, StartupError> {
        let Some(intact) = self.open_intact(parts).await? else { return Ok(false) };
        let Intact { storage, .. } = intact;
        // Opening the log has discarded the damaged entries, which may have been acknowledged.
        if matches!(damage, Damage::Log { through } if through > storage.log.last_index()) {
            return Ok(false);
        }
        let (parts, config, runtime) = (parts.closed(), self.config.clone(), Handle::current());
        let scrubbed = blocking(StartupStep::RepairingDirectory.phrase(), move || {
            let dir = &config.node.data_dir;
            let scrubbed = match damage {
                Damage::State => scrub_state(parts, storage, &config)?,
                _ => unless_panic(dir, || {
                    storage.meta.scrub(&mut Recorder(Journal::open(dir)))?;
                    runtime.block_on(storage.log.scrub(&mut Recorder(Journal::open(dir))))
                }),
            };
            scrubbed.map_err(StartupStep::RepairingDirectory.failed())
        });
        match scrubbed.await {
            Err(StartupError::Storage { source, .. }) if is_damage(&source) => Ok(false),
            Err(error) if diagnosis::of(&error).is_some() => Ok(false),
            scrubbed => scrubbed.map(|()| true),
        }
    }
}

/// Opens and scrubs the state machine. The inner result is that of the scrub.
fn scrub_state(mut parts: Parts, storage: Storage, config: &NodeConfig) -> Result<Result<()>, StartupError> {
    // The program's own state machine can be started only once. If it is damaged, the node marks it again.
    if parts.is_machine_given() {
        return Ok(Ok(()));
    }
    parts.storage = Some(storage);
    parts.open_missing(config, true)?;
    let ((_storage, machine), dir) = (parts.finish(config)?, &config.node.data_dir);
    Ok(unless_panic(dir, || {
        machine.start()?;
        machine.scrub(&mut Recorder(Journal::open(dir))).and(machine.stop())
    }))
}

/// Scrubs at full speed, and records what the stores repair.
struct Recorder(Journal);

impl Scrubber for Recorder {
    fn pace(&mut self, _: usize) -> Result<()> {
        Ok(())
    }

    fn repaired(&mut self, damage: Error) {
        self.0.record(Method::Rebuild, damage.to_string());
    }
}
