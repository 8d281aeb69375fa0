//! Random holds on the log, and the law that no held entry is purged.

use super::Breach;
use super::mask::Disturbance;
use super::schedule::Scheduled;
use super::trace::What;
use super::world::World;
use crate::{Event, Input, NodeId};

impl World {
    /// Moves or releases the hold of a node, and schedules the next time.
    pub(super) fn move_hold(&mut self) -> Result<(), Breach> {
        let Some(interval) = self.extremes.hold_interval else { return Ok(()) };
        let after = self.around(interval);
        self.schedule(after, Scheduled::Hold);
        if !self.occurs(Disturbance::Snapshot) {
            return Ok(());
        }
        let id = self.draw_victim();
        let log = &self.node(id).disk.visible;
        let range = log.purged().index..=log.last_index() + 2;
        let from = (self.rng.u8(..4) != 0).then(|| self.rng.u64(range));
        self.trace.note(id, What::Holds, &[u64::from(from.is_some()), from.unwrap_or(0)]);
        self.give(id, Input::Retain { from })
    }
}

/// The hold that a node was last given in its current life.
#[derive(Debug, Default)]
pub(super) struct Hold(Option<u64>);

impl Hold {
    /// Returns the last index that the node may purge in response to `event`.
    pub(super) fn limit(&mut self, event: &Event) -> u64 {
        let mut damaged = 0;
        match event {
            Event::Input(Input::Retain { from }) => self.0 = *from,
            Event::Input(Input::SnapshotInstalled { .. }) => return u64::MAX,
            Event::Input(Input::PurgeDamaged { last, .. }) => damaged = *last,
            _ => {}
        }
        self.0.map_or(u64::MAX, |from| from.saturating_sub(1).max(damaged))
    }

    /// Checks a step that has moved the purge boundary from `before` to `after`.
    pub(super) fn check(node: NodeId, limit: u64, before: u64, after: u64) -> Result<(), Breach> {
        if after > before.max(limit) {
            let detail = format!("node {node} purges up to {after}, but the entries after {limit} are held");
            return Err(Breach::new("Held Entries Stay", detail));
        }
        Ok(())
    }
}
