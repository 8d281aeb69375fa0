//! Measures the free disk space, and holds the reserve until a write needs it.

pub(super) mod log_limit;
pub(super) mod quorum;
pub(super) mod relief;

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use d_engine_api::FailureKind;
use d_engine_core::directory::OpenDirectory;
use d_engine_core::space::{Margins, Volume};
use d_engine_core::{StateMachine, platform};

use crate::apply::machine::is_data_on_disk;
use crate::node_core::NodeCore;
use crate::node_core::tasks::{Rounds, running};
use crate::space::level::{Level, Room};
use crate::space::reserve;
use crate::util::threads::spawn_blocking;

/// The interval between two measurements while there is ample space. The headroom lasts for several at any write rate.
const INTERVAL: Duration = Duration::from_millis(250);
const SHORT_INTERVAL: Duration = Duration::from_millis(50);
/// The subdirectories that may be volumes of their own. A full volume of snapshots holds back only the jobs that write to it.
const STORES: [&str; 3] = ["log", "kv", "state"];

/// Takes the first measurement. It must precede the replay of the log, whose deletions could otherwise fill the disk.
pub(crate) fn measure_space(node: &NodeCore, dir: OpenDirectory) {
    let mut gauge = Gauge::new(node, dir);
    gauge.measure(false);
    node.note_room(gauge.room);
}

/// Whether a node that has yet to start is short of space.
pub(crate) fn is_short_of_space(machine: &dyn StateMachine, dir: OpenDirectory) -> bool {
    // Without a reserve to allocate, measuring changes nothing on disk.
    let mut gauge = Gauge { dir, is_data_on_disk: is_data_on_disk(machine), room: Room::default(), can_reserve: false };
    gauge.measure(false);
    gauge.room.level == Level::Short
}

/// Returns the task that takes the later measurements.
pub(super) fn watch(node: &Arc<NodeCore>, dir: OpenDirectory) -> impl Future<Output = ()> + use<> {
    let mut gauge = Gauge::new(node, dir);
    let rounds = Rounds::of(node);
    async move {
        let interval = |room: Room| if room.level == Level::Ample { INTERVAL } else { SHORT_INTERVAL };
        while let Some(node) = rounds.after(interval(gauge.room)).await {
            let is_blocked = node.events.shortage() == FailureKind::DiskFull && node.view.status().full.is_some();
            drop(node);
            let measure = move || {
                gauge.measure(is_blocked);
                gauge
            };
            // An error means that the runtime is shutting down.
            let (Ok(measured), Some(node)) = (spawn_blocking(measure).await, running(&rounds.node)) else { return };
            gauge = measured;
            node.note_room(gauge.room);
        }
    }
}

struct Gauge {
    dir: OpenDirectory,
    is_data_on_disk: bool,
    room: Room,
    /// False once the file system has turned out not to support a reserve.
    can_reserve: bool,
}

impl Gauge {
    fn new(node: &NodeCore, dir: OpenDirectory) -> Self {
        let is_data_on_disk = node.call_machine(is_data_on_disk).unwrap_or(false);
        Self { dir, is_data_on_disk, room: node.view.space.room(), can_reserve: true }
    }

    /// `is_blocked` means that a store has refused a write for lack of space. A disk quota shows only in that way.
    fn measure(&mut self, is_blocked: bool) {
        let Ok(root) = self.dir.locate(self.dir.path()) else { return };
        let Some(volume) = Volume::of(&root) else { return };
        let (margins, held) = (Margins::on(volume, self.is_data_on_disk), reserve::held(&self.dir));
        let was_short = self.room.level == Level::Short;
        let own = Room::within(margins, volume.free.saturating_add(held), was_short);
        let stores = STORES.map(|name| root.join(name));
        let mounted = stores.iter().filter(|path| device(path).is_some_and(|it| Some(it) != device(&root)));
        let others = mounted.filter_map(|path| Volume::of(path));
        let others =
            others.map(|volume| Room::within(Margins::on(volume, self.is_data_on_disk), volume.free, was_short));
        self.room = others
            .chain([own])
            .min_by_key(|room| (room.level, room.spare, room.for_entries, !room.is_critical))
            .unwrap_or(own);
        if is_blocked || self.room.level != Level::Short && held < margins.reserve && !self.reserve(margins.reserve) {
            (self.room.level, self.room.spare) = (Level::Short, 0);
        }
        // No earlier, because a program that is still filling the disk would take the reserve too.
        if is_blocked && held > 0 {
            reserve::release(&self.dir);
        }
    }

    /// Tries to hold the reserve. Returns false if there is no space for it.
    fn reserve(&mut self, bytes: u64) -> bool {
        if !self.can_reserve {
            return true;
        }
        match reserve::hold(&self.dir, bytes).map_err(|error| error.kind()) {
            Ok(()) => self.can_reserve = reserve::held(&self.dir) >= bytes,
            Err(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => return false,
            Err(kind) => self.can_reserve = kind != ErrorKind::Unsupported,
        }
        true
    }
}

fn device(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|found| platform::device(&found))
}

impl NodeCore {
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
