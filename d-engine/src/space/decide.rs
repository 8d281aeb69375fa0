//! Decides how a node frees disk space: when it takes a snapshot early, so that the log can be purged, and what it gives up.
//!
//! The decision does no I/O. `tests/golden/relief.txt` records its cases.

use super::level::{Level, Room};
use super::log_sizes::LogSizes;

/// Freeing less than this does not justify a snapshot at the start of a shortage.
const FREED_BYTES_MIN: u64 = 4 << 20;
/// A store may need this multiple of the snapshot and the log to restore its state from them.
const REOPEN_FACTOR: u64 = 4;
/// What a store may need in addition, for its buffered writes and its own reserve.
const REOPEN_BYTES: u64 = 128 << 20;

/// What the node observes in one round. With ample space, only the room, the log and the newest snapshot matter.
pub(crate) struct Facts<'a> {
    pub(crate) room: Room,
    pub(crate) log: &'a LogSizes,
    /// The last index of the newest snapshot, or 0.
    pub(crate) covered: u64,
    pub(crate) snapshot_bytes: u64,
    /// An estimate of how much smaller a new snapshot would be.
    pub(crate) obsolete_bytes: u64,
    pub(crate) applied: u64,
    pub(crate) keys: u64,
    pub(crate) history_bytes: u64,
    /// The disk space of the log's files. It matters only if [`Memory::awaits_first_attempt`].
    pub(crate) allocated_log_bytes: u64,
    /// The node needs the leader's snapshot, and had no room for it.
    pub(crate) has_refused_snapshot: bool,
    /// A custom state machine is about to reclaim space, or is doing so.
    pub(crate) awaits_reclaim: bool,
}

impl<'a> Facts<'a> {
    /// The facts of a node without data.
    pub(crate) fn new(room: Room, log: &'a LogSizes) -> Self {
        Self {
            room,
            log,
            covered: 0,
            snapshot_bytes: 0,
            obsolete_bytes: 0,
            applied: 0,
            keys: 0,
            history_bytes: 0,
            allocated_log_bytes: 0,
            has_refused_snapshot: false,
            awaits_reclaim: false,
        }
    }
}

/// What one round remembers for the next.
#[derive(Default)]
pub(crate) struct Memory {
    previous: Attempt,
    has_tried_in_shortage: bool,
    must_check_store: bool,
}

impl Memory {
    /// Whether there are entries to purge, and no snapshot has been attempted in this shortage.
    pub(crate) fn awaits_first_attempt(&self, facts: &Facts<'_>) -> bool {
        facts.room.level == Level::Short && !self.has_tried_in_shortage && facts.applied > facts.covered
    }
}

/// What the node does, in the order of the fields.
pub(crate) struct Action {
    /// Find out whether the store has survived a shortage.
    pub(crate) check_store: bool,
    pub(crate) give_up: GiveUp,
    pub(crate) snapshot: Option<Reason>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GiveUp {
    Nothing,
    /// The older snapshot.
    Spare,
    SpareAndReserve,
}

/// Why a snapshot is due early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Data was deleted or compacted, and space is short. The store returns its space first.
    DataShrank,
    /// A shortage has begun, and the log's files are large.
    ShortageBegan,
    /// The entries since the latest snapshot or attempt are worth purging.
    LogGrew,
}

pub(crate) fn decide(facts: &Facts<'_>, memory: &mut Memory) -> Action {
    let is_short = facts.room.level == Level::Short;
    let check_store = memory.must_check_store && !is_short && has_room_to_reopen(facts);
    memory.must_check_store = is_short || memory.must_check_store && !check_store;
    let snapshot = reason_for_snapshot(facts, memory);
    memory.has_tried_in_shortage = is_short && (memory.has_tried_in_shortage || snapshot.is_some());
    let give_up = match facts.room.level {
        Level::Ample | Level::Tight => GiveUp::Nothing,
        Level::Short if snapshot.is_some() || facts.has_refused_snapshot || facts.awaits_reclaim => {
            GiveUp::SpareAndReserve
        }
        Level::Short => GiveUp::Spare,
    };
    Action { check_store, give_up, snapshot }
}

fn reason_for_snapshot(facts: &Facts<'_>, memory: &mut Memory) -> Option<Reason> {
    let Facts { room, covered, snapshot_bytes, applied, keys, history_bytes, .. } = *facts;
    if room.level == Level::Ample {
        memory.previous = Attempt::default();
        return None;
    }
    let is_first = memory.awaits_first_attempt(facts);
    let previous = &mut memory.previous;
    let now = Attempt { applied, keys, history_bytes, spare: room.spare };
    // Keys that have moved to the history free nothing until it is compacted.
    if now.history_bytes > previous.history_bytes {
        previous.keys = now.keys;
    }
    // A snapshot that did not fit may fit once another program has freed space.
    let since = if now.spare > previous.spare.saturating_mul(2) { covered } else { covered.max(previous.applied) };
    let is_worth_first_attempt = |freed_bytes: u64| is_first && freed_bytes >= FREED_BYTES_MIN.max(snapshot_bytes / 8);
    // Only the snapshot reveals the deletions that preceded a restart.
    let has_shrunk = now.has_shrunk_since(previous) || is_worth_first_attempt(facts.obsolete_bytes);
    let reason = if room.level == Level::Short && has_shrunk {
        Reason::DataShrank
    } else if is_worth_first_attempt(facts.allocated_log_bytes) {
        Reason::ShortageBegan
    } else if is_log_worth_purging(facts.log.bytes_after(since), snapshot_bytes, room) {
        Reason::LogGrew
    } else {
        previous.keys = previous.keys.max(now.keys);
        previous.history_bytes = previous.history_bytes.max(now.history_bytes);
        return None;
    };
    *previous = now;
    Some(reason)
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

/// Whether purging `log_bytes` justifies writing a snapshot.
fn is_log_worth_purging(log_bytes: u64, snapshot_bytes: u64, room: Room) -> bool {
    let min = if room.level == Level::Short { snapshot_bytes / 8 } else { snapshot_bytes / 2 };
    log_bytes >= min.max(room.headroom / 4)
}

/// Whether a restart could restore the state. Until then, a poisoned store stays open, because it may serve reads.
fn has_room_to_reopen(facts: &Facts<'_>) -> bool {
    let source_bytes = facts.snapshot_bytes + facts.log.bytes_after(facts.covered);
    let needed = source_bytes.saturating_mul(REOPEN_FACTOR).saturating_add(REOPEN_BYTES);
    facts.room.spare.saturating_add(facts.room.headroom) >= needed
}

#[cfg(test)]
mod recorded;
