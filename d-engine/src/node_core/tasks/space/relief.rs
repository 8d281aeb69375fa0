//! Frees disk space while there is little: takes snapshots early, so that the log can be purged, and removes the spare snapshot.
//! Afterwards, checks that the store has survived the shortage.

use std::sync::Arc;
use std::time::Duration;

use d_engine_core::directory::OpenDirectory;
use tokio::time::{Instant, sleep};

use crate::apply::machine::is_data_on_disk;
use crate::apply::read_pool::job;
use crate::node_core::NodeCore;
use crate::node_core::tasks::Rounds;
use crate::space::level::{Level, Room};
use crate::space::log_sizes::LogSizes;
use crate::space::reserve;
use crate::util::fs::size_on_disk;
use crate::util::threads::spawn_blocking;

const INTERVAL: Duration = Duration::from_millis(250);
/// After a failed attempt, the task rests for this multiple of its duration.
const REST_FACTOR: u32 = 4;
/// A log that occupies less than this does not justify a snapshot at the start of a shortage.
const SHORT_LOG_BYTES_MIN: u64 = 4 << 20;
/// A store may need this multiple of the snapshot and the log to restore its state from them.
const REOPEN_FACTOR: u64 = 4;
/// What a store may need in addition, for its buffered writes and its own reserve.
const REOPEN_BYTES: u64 = 128 << 20;

pub(crate) async fn run(rounds: Rounds, dir: OpenDirectory, sizes: Arc<LogSizes>) {
    let mut previous = Attempt::default();
    let mut has_tried_in_shortage = false;
    let mut must_check_store = false;
    while let Some(node) = rounds.after(INTERVAL).await {
        let room = node.view.space.room();
        must_check_store |= room.level == Level::Short;
        if must_check_store && room.level != Level::Short && has_room_to_reopen(&node, &sizes, room) {
            must_check_store = false;
            node.check_store().await;
        }
        has_tried_in_shortage &= room.level == Level::Short;
        if room.level == Level::Ample {
            previous = Attempt::default();
            continue;
        }
        let (covered, snapshot_bytes) = newest_snapshot(&node);
        let counts = node.call_machine(|machine| machine.key_value_counts()).ok().flatten();
        let now = Attempt {
            applied: node.applied(),
            keys: counts.as_ref().map_or(0, |counts| counts.keys),
            history_bytes: counts.as_ref().map_or(0, |counts| counts.history_bytes),
            spare: room.spare,
        };
        // Keys that have moved to the history free nothing until it is compacted.
        if now.history_bytes > previous.history_bytes {
            previous.keys = now.keys;
        }
        let has_shrunk = room.level == Level::Short && now.has_shrunk_since(&previous);
        // A snapshot that did not fit may fit once another program has freed space.
        let since = if now.spare > previous.spare.saturating_mul(2) { covered } else { covered.max(previous.applied) };
        let is_long = room.level == Level::Short
            && !has_tried_in_shortage
            && now.applied > covered
            && allocated_log_bytes(&dir).await >= SHORT_LOG_BYTES_MIN.max(snapshot_bytes / 8);
        let is_due = has_shrunk || is_long || is_log_worth_purging(sizes.bytes_after(since), snapshot_bytes, room);
        if room.level == Level::Short {
            let snapshots = Arc::clone(&node.snapshots);
            let needed_reserve = (is_due || node.refused_snapshot().is_some()).then(|| dir.clone());
            let give_up = move || {
                snapshots.give_up_spare();
                needed_reserve.iter().for_each(reserve::release);
            };
            // An error means that the runtime is shutting down.
            let _ = spawn_blocking(give_up).await;
            has_tried_in_shortage |= is_due;
        }
        if !is_due {
            previous.keys = previous.keys.max(now.keys);
            previous.history_bytes = previous.history_bytes.max(now.history_bytes);
            continue;
        }
        previous = now;
        let begun = Instant::now();
        if has_shrunk {
            node.release_deleted_data().await;
        }
        // The apply thread logs a failure.
        if node.snapshot().await.is_err() {
            drop(node);
            sleep(begun.elapsed() * REST_FACTOR).await;
        }
    }
}

/// The state at the latest attempt to take a snapshot, with the largest sizes since.
#[derive(Default)]
struct Attempt {
    applied: u64,
    keys: u64,
    history_bytes: u64,
    spare: u64,
}

impl Attempt {
    fn has_shrunk_since(&self, earlier: &Self) -> bool {
        self.keys < earlier.keys || self.history_bytes < earlier.history_bytes
    }
}

/// The disk space of the whole log. It includes the unused part of the active segment, which only a purge returns.
async fn allocated_log_bytes(dir: &OpenDirectory) -> u64 {
    let path = dir.path().join("log");
    spawn_blocking(move || size_on_disk(&path)).await.unwrap_or(0)
}

/// Whether purging `log_bytes` justifies writing a snapshot.
fn is_log_worth_purging(log_bytes: u64, snapshot_bytes: u64, room: Room) -> bool {
    let min = if room.level == Level::Short { snapshot_bytes / 8 } else { snapshot_bytes / 2 };
    log_bytes >= min.max(room.headroom / 4)
}

/// The index and the size of the newest snapshot, or zeros.
fn newest_snapshot(node: &NodeCore) -> (u64, u64) {
    node.snapshots.newest().map_or((0, 0), |snapshot| (snapshot.at().index, snapshot.metadata.size))
}

/// Whether a restart could restore the state. Until then, a poisoned store stays open, because it may serve reads.
fn has_room_to_reopen(node: &NodeCore, sizes: &LogSizes, room: Room) -> bool {
    let (covered, snapshot_bytes) = newest_snapshot(node);
    let source_bytes = snapshot_bytes + sizes.bytes_after(covered);
    let needed = source_bytes.saturating_mul(REOPEN_FACTOR).saturating_add(REOPEN_BYTES);
    room.spare.saturating_add(room.headroom) >= needed
}

impl NodeCore {
    /// Flushes a store on disk after a shortage, to find out whether a failed write in the background has poisoned it.
    async fn check_store(&self) {
        let events = Arc::clone(&self.events);
        let (check, checked) = job(move |machine| {
            if is_data_on_disk(machine)
                && let Err(error) = machine.release_space()
            {
                tracing::warn!(%error, "failed to flush the store after a shortage of disk space");
                // A store returns the failure itself once, and `Poisoned` from then on.
                if let Err(error) = machine.release_space() {
                    events.report_if_poisoned(&error);
                }
            }
        });
        if self.reads.submit([check]).is_ok() {
            // The job has reported its own outcome.
            let _ = checked.await;
        }
    }

    /// Lets the state machine rewrite its own files without the deleted data.
    async fn release_deleted_data(&self) {
        let snapshots = Arc::clone(&self.snapshots);
        let (release, released) = job(move |machine| snapshots.release_space_of(machine));
        if self.reads.submit([release]).is_ok()
            && let Ok(Ok(Err(error))) = released.await
        {
            tracing::warn!(node = self.id(), %error, "failed to free the space of deleted data");
        }
    }
}
