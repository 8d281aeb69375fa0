//! Publishes the measurements of the free disk space. [`crate::space`] says what follows from them.

mod followers;
pub(super) mod log_limit;
pub(super) mod quorum;
pub(super) mod relief;

use std::sync::Arc;
use std::time::Duration;

use d_engine_api::FailureKind;
use d_engine_core::directory::OpenDirectory;

use crate::apply::machine::needs_wide_margins;
use crate::node_core::NodeCore;
use crate::node_core::tasks::{Rounds, running};
use crate::space::gauge::Gauge;
use crate::space::level::{Level, Room};
use crate::util::threads::spawn_blocking;

/// The interval between two measurements while there is ample space. The headroom lasts for several at any write rate.
const INTERVAL: Duration = Duration::from_millis(250);
const SHORT_INTERVAL: Duration = Duration::from_millis(50);

/// Takes the first measurement. It must precede the replay of the log, whose deletions could otherwise fill the disk.
pub(crate) fn measure_space(node: &NodeCore, dir: OpenDirectory) {
    let mut gauge = node.gauge(dir);
    gauge.measure(false);
    node.note_room(gauge.room());
}

/// Returns the task that takes the later measurements.
pub(super) fn watch(node: &Arc<NodeCore>, dir: OpenDirectory) -> impl Future<Output = ()> + use<> {
    let mut gauge = node.gauge(dir);
    let rounds = Rounds::of(node);
    async move {
        let interval = |room: Room| if room.level == Level::Ample { INTERVAL } else { SHORT_INTERVAL };
        while let Some(node) = rounds.after(interval(gauge.room())).await {
            let is_blocked = node.events.shortage() == FailureKind::DiskFull && node.view.status().full.is_some();
            drop(node);
            let measure = move || {
                gauge.measure(is_blocked);
                gauge
            };
            // An error means that the runtime is shutting down.
            let (Ok(measured), Some(node)) = (spawn_blocking(measure).await, running(&rounds.node)) else { return };
            gauge = measured;
            node.note_room(gauge.room());
        }
    }
}

impl NodeCore {
    fn gauge(&self, dir: OpenDirectory) -> Gauge {
        Gauge::new(dir, self.call_machine(needs_wide_margins).unwrap_or(false), self.view.space.room())
    }

    /// Publishes a measurement, and logs the start and the end of a shortage.
    fn note_room(&self, room: Room) {
        let before = self.space_shortage();
        self.view.space.set_room(room);
        self.limit_history_copies();
        match (before, self.space_shortage()) {
            (None, Some(why)) => tracing::error!(node = self.id(), "{why}"),
            (Some(_), None) => tracing::info!(node = self.id(), "the disk has room again"),
            _ => {}
        }
    }
}
