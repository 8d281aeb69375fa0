//! Bounds the part of the log that a snapshot covers, and that is kept only for followers and holds.
//!
//! When a snapshot is taken, the consensus core keeps the entries that responding followers need. It knows neither their size nor the
//! free space, so this task purges them as soon as they are no longer needed, or cost too much.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d_engine_api::TransferProgress;
use d_engine_raft::{Input, NodeId, PeerStatus};
use tokio::time::Instant;

use crate::node_core::NodeCore;
use crate::node_core::tasks::Rounds;
use crate::space::level::{Level, Room};
use crate::space::log_sizes::LogSizes;
use crate::util::threads::spawn_blocking;
use crate::view::View;

const INTERVAL: Duration = Duration::from_millis(250);
/// The limit as a multiple of the snapshot threshold. A follower that receives a snapshot needs all that is written meanwhile.
const THRESHOLDS: u64 = 4;
/// The lowest limit that follows from the threshold.
const LIMIT_BYTES_MIN: u64 = 16 << 20;
/// What even a full disk keeps, so that a follower that is only a moment behind needs no snapshot.
const ROOM_BYTES_MIN: u64 = 1 << 20;
/// The bytes that are read at once to measure the entries of an earlier run.
const READ_BYTES: usize = 1 << 20;

/// Measures the entries from `next` to `restored`, which follow the snapshot, so that they count towards the next one.
pub(crate) async fn measure_restored(view: Arc<View>, sizes: Arc<LogSizes>, mut next: u64, restored: u64) {
    let mut bytes = 0;
    // A larger size is the log's own figure, which includes all of these entries.
    while next <= restored && sizes.bytes_of(restored) <= bytes {
        let view = Arc::clone(&view);
        let measured = spawn_blocking(move || view.log.measure(next..=restored, READ_BYTES)).await;
        let Ok(Some((last, more))) = measured else { return };
        (next, bytes) = (last + 1, bytes + more);
        sizes.raise(restored, bytes);
    }
}

/// Enforces the limit. `inherited` is the last index in the snapshot that the node has started with.
pub(crate) async fn enforce(rounds: Rounds, sizes: Arc<LogSizes>, inherited: u64) {
    let mut retention = Retention { sizes, inherited, followers: BTreeMap::new() };
    while let Some(node) = rounds.after(INTERVAL).await {
        retention.review(&node);
    }
}

struct Retention {
    sizes: Arc<LogSizes>,
    /// The last index in the snapshot of an earlier run. The sizes of the entries up to it are unknown.
    inherited: u64,
    followers: BTreeMap<NodeId, Follower>,
}

impl Retention {
    fn review(&mut self, node: &NodeCore) {
        let Some(applied) = *node.view.log.applied().borrow() else { return };
        let (purged, room) = (applied.first - 1, node.view.space.room());
        self.sizes.forget(purged);
        let Some(snapshot) = node.snapshots.newest() else { return };
        let covered = snapshot.at().index.min(applied.last);
        let spared = spared_bytes(room, self.sizes.bytes_up_to(covered));
        node.view.holds.set_room(spared.saturating_add(self.sizes.bytes_after(covered) + LogSizes::SPAN_BYTES));
        // Holds do not survive a restart, so readers have until the next snapshot to take them again.
        if covered <= purged || covered <= self.inherited && room.level == Level::Ample {
            return self.followers.clear();
        }
        // The size of a local snapshot says nothing about the cost of a transfer.
        let data_bytes = || node.machine.ask(|machine| machine.key_value_counts()?.data_bytes)?;
        let data_bytes = match node.config.snapshot.checkpoints || !snapshot.is_portable() {
            true => data_bytes().unwrap_or_else(|| node.state_files.estimated_bytes()),
            false => 0,
        };
        let threshold = node.config.snapshot.bytes.max(snapshot.metadata.size).max(data_bytes);
        let limit = threshold.saturating_mul(THRESHOLDS).max(LIMIT_BYTES_MIN).min(spared);
        let needs = self.needs(node, purged);
        let held = node.view.holds.review(node.id());
        if let Some(last) = self.last_to_purge(purged, covered, &needs, held, limit) {
            node.events.report(Input::Purge { last, snapshot: snapshot.at() });
        }
    }

    /// For each follower that makes progress, the last index that it no longer needs.
    fn needs(&mut self, node: &NodeCore, purged: u64) -> Vec<u64> {
        let (peers, now) = (node.view.status().peers, Instant::now());
        self.followers.retain(|id, _| peers.iter().any(|peer| peer.node == *id));
        let need = |peer: &PeerStatus| {
            let follower = self.followers.entry(peer.node).or_insert(Follower::new(0, now));
            follower.observe(peer.matched, node.view.transfer_to(peer.node), now, node.config.stall_limit());
            let responds = peer.silent_for.is_some_and(|time| time <= node.silence_max());
            (responds && now - follower.moved_at < node.config.stall_limit()).then_some(peer.matched.max(purged))
        };
        peers.iter().filter_map(need).collect()
    }

    /// The index up to which the log must be purged now, given that a snapshot includes the entries up to `covered`.
    fn last_to_purge(&self, purged: u64, covered: u64, needs: &[u64], held: Option<u64>, limit: u64) -> Option<u64> {
        let excess = self.sizes.excess(covered, limit).max(self.inherited.min(covered));
        let unneeded = needs.iter().copied().filter(|need| *need >= excess).fold(covered, u64::min);
        let last = held.map_or(unneeded, |from| unneeded.min(from.saturating_sub(1)));
        // A purge costs an fsync, so the log does not follow a slow reader entry by entry.
        let is_worthwhile = last == covered || self.sizes.bytes_up_to(last) >= limit / 4;
        (is_worthwhile || purged < excess && excess <= last).then_some(last).filter(|last| *last > purged)
    }
}

/// The space that entries which a snapshot covers may occupy: a quarter of what would be spare without them.
fn spared_bytes(room: Room, covered_bytes: u64) -> u64 {
    (room.spare.saturating_add(covered_bytes) / 4).max(ROOM_BYTES_MIN)
}

/// What a leader has last seen of a follower.
struct Follower {
    matched: u64,
    /// The bytes of a snapshot that have been sent to it.
    sent: u64,
    /// When the current transfer was first seen.
    transfer_seen_at: Option<Instant>,
    /// A transfer has ended, and `matched` has not advanced since.
    has_failed_transfer: bool,
    moved_at: Instant,
}

impl Follower {
    fn new(matched: u64, now: Instant) -> Self {
        Self { matched, sent: 0, transfer_seen_at: None, has_failed_transfer: false, moved_at: now }
    }

    fn observe(&mut self, matched: u64, transfer: Option<TransferProgress>, now: Instant, stall_limit: Duration) {
        let has_ended = self.transfer_seen_at.is_some() && transfer.is_none();
        self.has_failed_transfer = (self.has_failed_transfer || has_ended) && matched <= self.matched;
        self.transfer_seen_at = transfer.as_ref().map(|_| self.transfer_seen_at.unwrap_or(now));
        // Each retry sends its first chunks before a follower with a full disk refuses them, so a brief retry proves nothing.
        let counts = !self.has_failed_transfer || self.transfer_seen_at.is_some_and(|at| now - at >= stall_limit / 2);
        let sent = transfer.as_ref().map_or(0, |transfer| transfer.done);
        // An installation shows no progress, however long it takes.
        let is_installing = transfer.is_some_and(|transfer| transfer.done == transfer.total);
        if matched > self.matched || counts && (sent > self.sent || is_installing) {
            self.moved_at = now;
        }
        (self.matched, self.sent) = (matched, sent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log has entries 11 to 100, of one byte each, and a snapshot includes entry 90.
    fn last_to_purge(needs: &[u64], held: Option<u64>, limit: u64) -> Option<u64> {
        let sizes = LogSizes::default();
        (11..=100).for_each(|index| sizes.push(index, 1));
        Retention { sizes: Arc::new(sizes), inherited: 0, followers: BTreeMap::new() }
            .last_to_purge(10, 90, needs, held, limit)
    }

    #[test]
    fn entries_that_no_follower_needs_are_purged_without_a_new_snapshot() {
        assert_eq!(last_to_purge(&[], None, 100), Some(90));
        assert_eq!(last_to_purge(&[95, 100], None, 100), Some(90));
    }

    #[test]
    fn a_slow_follower_keeps_its_entries_only_within_the_limit() {
        assert_eq!(last_to_purge(&[20, 100], None, 100), None, "too little to gain");
        assert_eq!(last_to_purge(&[40, 100], None, 100), Some(40));
        assert_eq!(last_to_purge(&[40, 100], None, 50), Some(40));
        assert_eq!(last_to_purge(&[40, 100], None, 49), Some(90));
        assert_eq!(last_to_purge(&[40, 60], None, 49), Some(60));
    }

    #[test]
    fn a_hold_has_its_own_limit() {
        assert_eq!(last_to_purge(&[], Some(31), 10), Some(30));
    }

    #[test]
    fn the_limit_shrinks_with_the_free_space() {
        let spared = |spare: u64| spared_bytes(Room { spare: spare << 20, ..Room::default() }, 2 << 20) >> 20;
        assert_eq!([398, 38, 0].map(spared), [100, 10, 1]);
    }

    #[test]
    fn only_stored_entries_and_a_growing_snapshot_count_as_progress() {
        let start = Instant::now();
        let mut follower = Follower::new(5, start);
        let steps =
            [(5, None), (5, Some(0)), (5, Some(4)), (5, Some(4)), (5, Some(9)), (5, Some(9)), (5, None), (6, None)];
        let mut now = start;
        let has_moved = steps.map(|(matched, done)| {
            now += INTERVAL;
            follower.observe(matched, done.map(|done| TransferProgress { done, total: 9 }), now, 2 * INTERVAL);
            follower.moved_at == now
        });
        assert_eq!(has_moved, [false, false, true, false, true, true, false, true]);
    }

    #[test]
    fn only_the_first_of_repeatedly_refused_transfers_counts_as_progress() {
        let start = Instant::now();
        let mut follower = Follower::new(5, start);
        for (step, done) in (1..40).zip([Some(4), Some(9), None].into_iter().cycle()) {
            let transfer = done.map(|done| TransferProgress { done, total: 9 });
            follower.observe(5, transfer, start + step * INTERVAL, 8 * INTERVAL);
        }
        assert_eq!(follower.moved_at, start + 2 * INTERVAL);
    }
}
