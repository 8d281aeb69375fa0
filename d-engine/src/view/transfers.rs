//! The snapshot transfers of this node: their progress, and what they need from the log and from the leadership.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use d_engine_api::TransferProgress;
use d_engine_raft::NodeId;

use crate::util::sync::lock;

/// A transfer whose snapshot cannot be built is retried within this time.
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Transfers(Mutex<State>);

#[derive(Default)]
struct State {
    outgoing: BTreeMap<NodeId, Weak<Mutex<TransferProgress>>>,
    /// See [`Transfers::take_responses`].
    responses: BTreeMap<NodeId, Option<u64>>,
    incoming: Weak<Mutex<TransferProgress>>,
    incoming_term: u64,
    /// The first index that the receivers of a snapshot need, and the same for the other followers.
    held_for_receivers: Option<u64>,
    held_for_others: Option<u64>,
    released: u64,
    /// The term and the time of the latest failure to build a snapshot for a follower.
    unbuilt: Option<(u64, Instant)>,
}

/// Shows the progress of a transfer until it is dropped, or until a newer transfer takes its place.
pub(crate) struct Running(Arc<Mutex<TransferProgress>>);

impl Running {
    pub(crate) fn advance_to(&self, done: u64) {
        lock(&self.0).done = done;
    }
}

impl Transfers {
    /// Follower `to` has accepted the snapshot up to `index`.
    pub(crate) fn begin_sending(&self, to: NodeId, index: u64, progress: TransferProgress) -> Running {
        let running = Running(Arc::new(Mutex::new(progress)));
        let mut state = lock(&self.0);
        state.outgoing.retain(|_, progress| progress.strong_count() > 0);
        state.outgoing.insert(to, Arc::downgrade(&running.0));
        state.responses.insert(to, Some(index));
        running
    }

    pub(crate) fn to(&self, to: NodeId) -> Option<TransferProgress> {
        read(lock(&self.0).outgoing.get(&to)?)
    }

    pub(crate) fn is_sending(&self) -> bool {
        lock(&self.0).outgoing.values().any(|progress| progress.strong_count() > 0)
    }

    /// Whether the log is held for a follower that has accepted a snapshot, and has not caught up yet.
    pub(crate) fn holds_for_receiver(&self) -> bool {
        lock(&self.0).first_for_receivers().is_some()
    }

    /// Follower `to` has no room for a snapshot.
    pub(crate) fn note_refusal(&self, to: NodeId) {
        lock(&self.0).responses.insert(to, None);
    }

    /// Returns each follower's latest response to an offer since the previous call: the snapshot's last index, or `None` for a refusal.
    pub(crate) fn take_responses(&self) -> BTreeMap<NodeId, Option<u64>> {
        let mut state = lock(&self.0);
        state.held_for_receivers = state.first_for_receivers();
        std::mem::take(&mut state.responses)
    }

    /// This node has accepted a snapshot from the leader of `term`.
    pub(crate) fn begin_receiving(&self, term: u64, progress: TransferProgress) -> Running {
        let running = Running(Arc::new(Mutex::new(progress)));
        let mut state = lock(&self.0);
        state.incoming = Arc::downgrade(&running.0);
        state.incoming_term = term;
        running
    }

    /// The transfer to this node, which is in `term`. That of a deposed leader is over, even if its connection is still open.
    pub(crate) fn incoming(&self, term: u64) -> Option<TransferProgress> {
        let state = lock(&self.0);
        read(&state.incoming).filter(|_| state.incoming_term >= term)
    }

    /// Holds the log from these indexes on: for the followers that have been sent a snapshot, and for the others.
    pub(crate) fn hold(&self, for_receivers: Option<u64>, for_others: Option<u64>) {
        let mut state = lock(&self.0);
        state.held_for_receivers = for_receivers;
        state.held_for_others = for_others;
    }

    pub(crate) fn held_from(&self) -> Option<u64> {
        let state = lock(&self.0);
        state.first_for_receivers().into_iter().chain(state.held_for_others).min()
    }

    /// The entries up to `index` are no longer kept for a follower that is down, unless it is to resume a transfer. The log limit soon
    /// renews the hold for the others, and until then the consensus core keeps what they need.
    pub(crate) fn release(&self, index: u64) {
        let mut state = lock(&self.0);
        state.released = state.released.max(index);
        state.held_for_others = None;
    }

    pub(crate) fn released(&self) -> u64 {
        lock(&self.0).released
    }

    /// Records whether the leader of `term` keeps failing to build a snapshot that a follower needs.
    pub(crate) fn note_build(&self, term: u64, keeps_failing: bool) {
        lock(&self.0).unbuilt = keeps_failing.then(|| (term, Instant::now()));
    }

    pub(crate) fn cannot_build(&self, term: u64) -> bool {
        lock(&self.0).unbuilt.is_some_and(|(failed_in, at)| failed_in == term && at.elapsed() < FAILURE_LIFETIME)
    }
}

impl State {
    /// The entries after a snapshot are held from the moment it is accepted.
    fn first_for_receivers(&self) -> Option<u64> {
        self.responses.values().flatten().map(|index| index + 1).chain(self.held_for_receivers).min()
    }
}

fn read(progress: &Weak<Mutex<TransferProgress>>) -> Option<TransferProgress> {
    progress.upgrade().map(|progress| *lock(&progress))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_shown_for_exactly_as_long_as_it_runs() {
        let transfers = Transfers::default();
        let progress = |done| TransferProgress { done, total: 9 };
        let aborted = transfers.begin_sending(2, 7, progress(1));
        let resumed = transfers.begin_sending(2, 7, progress(3));
        drop(aborted);
        resumed.advance_to(5);
        assert_eq!(transfers.to(2), Some(progress(5)));
        drop(resumed);
        assert_eq!(transfers.to(2), None);

        let received = transfers.begin_receiving(4, progress(1));
        assert_eq!([4, 5].map(|term| transfers.incoming(term)), [Some(progress(1)), None]);
        drop(received);
        assert_eq!(transfers.incoming(4), None);
    }

    #[test]
    fn the_log_is_held_from_the_acceptance_of_a_snapshot_and_a_release_takes_effect_at_once() {
        let transfers = Transfers::default();
        transfers.hold(None, Some(5));
        transfers.begin_sending(2, 7, TransferProgress { done: 0, total: 9 });
        assert_eq!(transfers.held_from(), Some(5));
        transfers.release(9);
        assert_eq!(transfers.held_from(), Some(8));
        assert_eq!(transfers.take_responses(), [(2, Some(7))].into());
        assert_eq!(transfers.held_from(), Some(8));
    }
}
