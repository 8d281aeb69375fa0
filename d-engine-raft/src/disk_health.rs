//! Slow, stalled and full disks: when a leader hands over, and how long a node waits for other nodes' disks.
//!
//! A disk is judged only by comparison. If every disk is slow, an election would cost several fsyncs and gain nothing, so the
//! leader stays.
//!
//! A full disk is not a failure: the write was refused before its first byte, so nothing is in doubt. Later writes wait behind
//! it, so the node neither votes nor acknowledges entries. It still follows or leads, and serves reads.

use std::cmp::Reverse;
use std::time::Duration;

use crate::membership::has_quorum;
use crate::progress::{Flow, Progress};
use crate::raft::{Raft, RoleState};
use crate::{Mutant, NodeId};

/// The longest extra wait for a disk, in multiples of `election_timeout_max`. With the default of 1 s, it covers two fsyncs of
/// 2 s: the one in progress and the next.
const DISK_WAIT_TIMEOUTS_MAX: u32 = 5;

/// How the leader's disk compares with those of a quorum of its followers.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskLag {
    /// How long the followers took for the latest write that they committed without the leader.
    quorum_time: Duration,
    /// The total time by which the leader's latest consecutive late writes were late.
    late_by: Duration,
}

impl Raft {
    /// Writes are waiting for space.
    pub(crate) fn on_storage_full(&mut self, why: String) {
        self.full = Some(why);
        self.maybe_step_aside();
    }

    /// Writes have resumed.
    pub(crate) fn on_storage_freed(&mut self) {
        self.full = None;
        self.writes.restart_clock(self.now);
    }

    /// Transfers leadership if this leader's disk is full, or worse than another voter's. If that voter does not take over in
    /// time, a leader with a slow disk steps down. One with a full disk keeps serving reads and asks the next voter, as long
    /// as the others can elect it.
    pub(crate) fn maybe_step_aside(&mut self) {
        let (is_full, is_alone) = (self.full.is_some(), self.is_only_voter());
        let cannot_write = is_full || self.is_outpaced() || self.is_stalled_without_commit();
        let successor = if cannot_write && (!is_full || self.can_others_elect()) { self.successor() } else { None };
        let RoleState::Leader(leader) = &mut self.role else { return };
        if !cannot_write {
            return leader.asked_successors.clear();
        }
        if leader.transfer.is_some() || is_alone {
            return;
        }
        if !is_full && !leader.asked_successors.is_empty() {
            return self.follow(None);
        }
        match successor {
            Some(successor) => {
                if leader.asked_successors.contains(&successor) {
                    leader.asked_successors.clear();
                }
                leader.asked_successors.push(successor);
                self.begin_transfer(None, successor);
            }
            None if is_full => {}
            None => self.follow(None),
        }
    }

    /// Whether a quorum can vote without this leader, whose disk is full. Its log no longer grows, so every follower that can write
    /// soon has all of it. A failed election would depose the leader and stop reads too.
    fn can_others_elect(&self) -> bool {
        let (RoleState::Leader(leader), Some(membership)) = (&self.role, self.membership()) else { return false };
        let can_vote = |peer: &Progress| self.is_responding(peer) && peer.matched == self.log.last().index;
        has_quorum(membership, |node| leader.peers.get(&node).is_some_and(can_vote))
            || self.config.breaks(Mutant::FullLeaderHandsOverWithoutQuorum)
    }

    /// Whether the leader's writes have been late for an election timeout in total: one that stalls, or many in a row.
    fn is_outpaced(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        if self.config.breaks(Mutant::HandOverToEqualDisk) {
            return self.own_write_age().is_some_and(|age| age > self.config.election_timeout_max);
        }
        let is_too_late = |late_by| leader.disk_lag.late_by + late_by >= self.config.election_timeout_min;
        self.lateness().is_some_and(is_too_late) && !self.config.breaks(Mutant::OutpacedLeaderStays)
    }

    /// By how much the leader's oldest write is late, not counting the time before the previous write completed.
    ///
    /// A write is late if the followers have committed it without the leader, and it takes more than three times as long as they
    /// need. Equal disks differ by a factor of up to two, because a write may have to wait for the fsync in progress.
    fn lateness(&self) -> Option<Duration> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let persisted = self.writes.persisted_index();
        let since = self.writes.pending_since(persisted + 1).filter(|_| self.commit > persisted)?;
        // If the followers have become slow too, the entries that they have not committed yet show it first.
        let uncommitted = self.writes.pending_since(self.commit + 1).map_or(Duration::ZERO, |at| self.now - at);
        let quorum_time = leader.disk_lag.quorum_time.max(uncommitted);
        let tolerance = (quorum_time * 2).min(self.disk_wait_max()) + self.config.heartbeat_interval / 10;
        let due = since + quorum_time + tolerance;
        (self.now > due).then(|| self.now - due.max(self.writes.completed_at()))
    }

    /// The commit index has advanced.
    pub(crate) fn note_quorum_time(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if self.commit > self.writes.persisted_index()
            && let Some(since) = self.writes.pending_since(self.commit)
        {
            leader.disk_lag.quorum_time = self.now - since;
        }
    }

    /// The oldest pending write is about to be recorded as durable.
    pub(crate) fn note_own_write_time(&mut self) {
        let lateness = self.lateness().filter(|_| !self.config.breaks(Mutant::LateWritesDoNotAddUp));
        if let RoleState::Leader(leader) = &mut self.role {
            let lag = &mut leader.disk_lag;
            lag.late_by = lateness.map_or(Duration::ZERO, |late_by| lag.late_by + late_by);
        }
    }

    /// Whether the leader's disk has stalled although another voter's works, and the others could elect a leader. They may be
    /// unable to commit until then, because one of them needs entries or a snapshot from the stalled disk.
    fn is_stalled_without_commit(&self) -> bool {
        let (RoleState::Leader(leader), Some(membership)) = (&self.role, self.membership()) else { return false };
        let persisted = self.writes.persisted_index();
        let is_ahead = |node| leader.peers.get(&node).is_some_and(|progress| progress.matched > persisted);
        self.own_write_age().is_some_and(|age| age > self.disk_wait_max())
            && self.now > self.writes.completed_at() + self.disk_wait_max()
            && self.successor().is_some_and(is_ahead)
            && has_quorum(membership, |node| leader.peers.get(&node).is_some_and(|peer| self.is_responding(peer)))
            && !self.config.breaks(Mutant::StalledLeaderWaitsForCommit)
    }

    /// How long the oldest entry that is not durable has been waiting for this node's disk.
    fn own_write_age(&self) -> Option<Duration> {
        self.writes.pending_since(self.writes.persisted_index() + 1).map(|since| self.now - since)
    }

    /// The responding voter that has the most entries and stored them first, preferring those that have not been asked yet.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        let (RoleState::Leader(leader), Some(membership)) = (&self.role, self.membership()) else { return None };
        let able = leader.peers.iter().filter(|(node, progress)| {
            let flows = progress.flow == Flow::Replicate && self.is_responding(progress);
            flows && membership.voters().any(|voter| voter == **node)
        });
        let best = able.max_by_key(|(node, progress)| {
            (!leader.asked_successors.contains(node), progress.matched, Reverse(progress.acknowledged_at))
        });
        best.map(|(node, _)| *node)
    }

    fn is_responding(&self, peer: &Progress) -> bool {
        peer.has_answered && peer.contact + self.config.election_timeout_min >= self.now
    }

    /// How much longer than usual to wait for a response that requires an fsync, assuming that the other node's disk is like this
    /// node's. It is negligible unless this node's latest write was slow.
    pub(crate) fn disk_wait(&self) -> Duration {
        (self.writes.latest_write_time() * 2).min(self.disk_wait_max())
    }

    pub(crate) fn disk_wait_max(&self) -> Duration {
        self.config.election_timeout_max * DISK_WAIT_TIMEOUTS_MAX
    }
}
