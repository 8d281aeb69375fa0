//! How much disk space this node and the other voters have left, as of the latest measurement.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d_engine_core::LogId;
use d_engine_raft::NodeId;

use crate::space::level::{Level, Room};
use crate::util::sync::lock;

/// A leader repeats its offer of a snapshot, or a deferred entry, well within this time.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Space {
    state: Mutex<State>,
    /// Whether there are [`short_nodes`](Space::short_nodes). Every write reads it.
    is_short: AtomicBool,
}

#[derive(Default)]
struct State {
    room: Room,
    /// The other voters that are short of space, if this node leads and has no quorum without them.
    needed_voters: Vec<NodeId>,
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

    pub(crate) fn set_needed_voters(&self, voters: Vec<NodeId>) {
        self.update(|state| state.needed_voters = voters);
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
