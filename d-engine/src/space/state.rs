//! How much disk space this node and the other voters have left, as of the latest measurement.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d_engine_core::LogId;
use d_engine_raft::NodeId;

use crate::space::level::{Level, Room};
use crate::space::remedy::Remedy;
use crate::util::sync::lock;

/// A leader repeats its offer of a snapshot, or a deferred entry, well within this time.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);
/// How much of undescribed commands a leader with room sends to voters that are short of space. It cannot measure their margins.
const UNDESCRIBED_BYTES_MAX: usize = 16 << 20;
/// The log may pad each message to this size.
pub(super) const MESSAGE_BYTES_MIN: usize = 4 << 10;

#[derive(Default)]
pub(crate) struct Space {
    state: Mutex<State>,
    /// Whether there are [`short_nodes`](Space::short_nodes). Every write reads it.
    is_short: AtomicBool,
}

#[derive(Default)]
struct State {
    room: Room,
    /// What ends this node's shortage.
    remedy: Option<Remedy>,
    /// The other voters that are short of space, if this node leads and has no quorum without them.
    needed_voters: Vec<NodeId>,
    /// The part of [`UNDESCRIBED_BYTES_MAX`] that is used.
    undescribed_bytes: usize,
    /// This node leads, and another member is short of space.
    has_short_follower: bool,
    /// A custom state machine has yet to reclaim the space of deleted data.
    awaits_reclaim: bool,
    refused: Option<RefusedSnapshot>,
    /// The index of the latest entry for which this follower had no room, and when it arrived.
    deferred: Option<(u64, Instant)>,
    /// A leader's term, and an index that it cannot commit without this follower.
    needed_for: LogId,
}

/// The latest offer of a snapshot, for which there was no room.
struct RefusedSnapshot {
    index: u64,
    why: String,
    at: Instant,
}

impl Space {
    pub(crate) fn room(&self) -> Room {
        lock(&self.state).room
    }

    pub(crate) fn set_room(&self, room: Room) {
        self.update(|state| state.room = room);
    }

    pub(crate) fn remedy(&self) -> Option<Remedy> {
        lock(&self.state).remedy
    }

    pub(crate) fn set_remedy(&self, remedy: Option<Remedy>) {
        let mut state = lock(&self.state);
        state.remedy = remedy.map(|new| state.remedy.filter(|old| old.is_close_to(new)).unwrap_or(new));
    }

    pub(crate) fn set_needed_voters(&self, voters: Vec<NodeId>) {
        self.update(|state| {
            if voters.is_empty() {
                state.undescribed_bytes = 0;
            }
            state.needed_voters = voters;
        });
    }

    /// Whether a leader may accept a command of `len` bytes during a shortage, without knowing whether it adds data. Counts the command.
    pub(crate) fn admit_undescribed(&self, len: usize) -> bool {
        let mut state = lock(&self.state);
        let is_admitted = !state.room.is_critical && state.undescribed_bytes < UNDESCRIBED_BYTES_MAX;
        if is_admitted && state.room.level != Level::Short {
            state.undescribed_bytes += len.max(MESSAGE_BYTES_MIN);
        }
        is_admitted
    }

    pub(crate) fn set_has_short_follower(&self, has_short_follower: bool) {
        lock(&self.state).has_short_follower = has_short_follower;
    }

    pub(crate) fn has_short_follower(&self) -> bool {
        lock(&self.state).has_short_follower
    }

    pub(crate) fn set_awaits_reclaim(&self, awaits_reclaim: bool) {
        lock(&self.state).awaits_reclaim = awaits_reclaim;
    }

    pub(crate) fn awaits_reclaim(&self) -> bool {
        lock(&self.state).awaits_reclaim
    }

    /// Records an offer of the snapshot up to `index`, and why it does not fit, if it does not.
    pub(crate) fn note_offer(&self, index: u64, refusal: Option<String>) {
        lock(&self.state).refused = refusal.map(|why| RefusedSnapshot { index, why, at: Instant::now() });
    }

    /// Why there is no room for a snapshot that this node still needs.
    pub(crate) fn refused_snapshot(&self, applied: u64) -> Option<String> {
        let state = lock(&self.state);
        let refused = state.refused.as_ref().filter(|it| it.index > applied && it.at.elapsed() < REFUSAL_LIFETIME);
        refused.map(|refused| refused.why.clone())
    }

    pub(crate) fn note_deferred_entry(&self, index: u64) {
        lock(&self.state).deferred = Some((index, Instant::now()));
    }

    /// The index of an entry that this follower has recently had no room for.
    pub(crate) fn deferred_entry(&self) -> Option<u64> {
        lock(&self.state).deferred.filter(|(_, at)| at.elapsed() < REFUSAL_LIFETIME).map(|(index, _)| index)
    }

    pub(crate) fn set_needed_for(&self, entry: LogId) {
        lock(&self.state).needed_for = entry;
    }

    /// Whether the leader of `term`, whose commit index is `commit`, is waiting for this follower.
    pub(crate) fn is_needed(&self, term: u64, commit: u64) -> bool {
        let entry = lock(&self.state).needed_for;
        entry.term == term && commit < entry.index
    }

    /// Whether a leader must reject writes that add data.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// The nodes because of which it must. `own` is this node.
    pub(crate) fn short_nodes(&self, own: NodeId) -> Vec<NodeId> {
        let state = lock(&self.state);
        (state.room.level == Level::Short).then_some(own).into_iter().chain(state.needed_voters.clone()).collect()
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        self.is_short.store(state.room.level == Level::Short || !state.needed_voters.is_empty(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undescribed_commands_pass_until_a_margin_may_be_critical() {
        let space = Space::default();
        let admitted = || (0..100).take_while(|_| space.admit_undescribed(1 << 20)).count();
        space.set_needed_voters(vec![2]);
        assert_eq!([admitted(), admitted()], [16, 0], "only the followers are short");
        space.set_needed_voters(Vec::new());
        for (is_critical, expected) in [(false, 100), (true, 0)] {
            space.set_room(Room { level: Level::Short, is_critical, ..Room::default() });
            assert_eq!(admitted(), expected);
        }
    }
}
