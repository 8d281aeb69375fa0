//! Snapshots (§5): when a follower needs one, when a received one is installed, and which entries may be purged.
//!
//! The runtime transfers and verifies the data. A received snapshot is installed in a crash-safe order: the runtime
//! verifies, marks and syncs the file, the state machine installs it, the log is purged, and finally the marker is
//! cleared.

use d_engine_core::{LogId, Membership};

use crate::progress::Flow;
use crate::raft::{Raft, RoleState};
use crate::status::Bad;
use crate::writes::OnceDurable;
use crate::{Action, Mutant, NodeId, SnapshotTask};

/// A received snapshot that is being installed.
#[derive(Debug, Clone)]
pub(crate) struct Installing {
    last_included: LogId,
    membership: Membership,
}

impl Raft {
    /// Handles a verified, locally durable snapshot from `from`, the leader of `term`.
    pub(crate) fn on_snapshot_received(
        &mut self,
        from: NodeId,
        term: u64,
        last_included: LogId,
        membership: Membership,
    ) {
        let is_stranger = self.identity.cluster != membership.cluster;
        let is_absurd = term > u64::MAX / 2 || last_included.index > u64::MAX / 2 || last_included.term > term;
        if is_stranger || is_absurd {
            self.bad_message(if is_stranger { Bad::Stranger } else { Bad::Impossible });
        }
        if is_stranger
            || is_absurd
            || term < self.term
            || self.may_have_forgotten_terms()
            || self.leader.is_some_and(|leader| leader != from) && term == self.term
        {
            self.actions.push_back(Action::Snapshot(SnapshotTask::Discard { last_included }));
            return;
        }
        if let Some(conflict) = self.conflict_with_entry(last_included) {
            self.actions.push_back(Action::Snapshot(SnapshotTask::Discard { last_included }));
            return self.stop_as_ahead(from, term, &conflict);
        }
        if term > self.term {
            self.adopt_term(term);
        }
        self.hear_leader(from);
        if self.installing.as_ref().is_some_and(|installing| installing.last_included == last_included) {
            // This is a duplicate of the snapshot that is being installed.
            return;
        }
        if self.installing.is_some() || last_included.index <= self.commit {
            self.actions.push_back(Action::Snapshot(SnapshotTask::Discard { last_included }));
            return;
        }
        if self.log.id_at(last_included.index) == Some(last_included) {
            // The log already has these entries, so the snapshot only proves that they are committed.
            self.actions.push_back(Action::Snapshot(SnapshotTask::Discard { last_included }));
            return self.follow_commit(last_included.index);
        }
        self.installing = Some(Installing { last_included, membership });
        if self.config.breaks(Mutant::InstallBeforeHardState) {
            self.actions.push_back(Action::Snapshot(SnapshotTask::Install { last_included }));
            return;
        }
        if self.config.breaks(Mutant::InstallPurgesBeforeMachine) {
            self.purge(last_included, self.installing.as_ref().map(|it| it.membership.clone()));
        }
        self.once_durable(OnceDurable::Install(last_included));
    }

    /// If `ok`, the state machine has durably installed the snapshot. Otherwise the file was invalid, and the state is
    /// unchanged.
    pub(crate) fn on_snapshot_installed(&mut self, last_included: LogId, ok: bool) {
        let Some(Installing { membership, .. }) = self.installing.take_if(|it| it.last_included == last_included)
        else {
            return;
        };
        if ok {
            assert!(last_included.index > self.applied, "a snapshot must be newer than the state that it replaces");
            let at = last_included.index;
            self.commit = self.commit.max(at);
            self.apply_sent = at;
            self.applied = at;
            // Do this before the purge, while the log still knows the sizes of the entries.
            self.log.applied(at);
            let old = self.membership().filter(|_| self.config.breaks(Mutant::SnapshotKeepsOldMembership));
            let membership = old.cloned().unwrap_or(membership);
            if self.log.purged() != last_included {
                self.purge(last_included, Some(membership));
            }
            self.maybe_join();
            if matches!(self.role, RoleState::PreCandidate(_) | RoleState::Candidate(_)) && !self.may_campaign() {
                self.follow(None);
            }
        }
        self.maybe_apply();
    }

    /// A snapshot of this node's state is durable.
    pub(crate) fn on_snapshot_made(&mut self, last_included: LogId) {
        assert!(last_included.index <= self.applied, "a snapshot must include only applied entries");
        self.purge_behind(last_included.index, 0);
    }

    /// The hold has moved. A purge costs an fsync, so the deferred one waits until the hold has passed the whole snapshot.
    pub(crate) fn on_retain(&mut self, from: Option<u64>) {
        self.retain_from = from;
        if let Some(snapshot) = self.deferred_purge.take_if(|snapshot| from.is_none_or(|from| from > *snapshot)) {
            self.purge_behind(snapshot, 0);
        }
    }

    /// The entries up to `last` are no longer kept for followers.
    pub(crate) fn on_purge(&mut self, last: u64, snapshot: LogId) {
        let last = self.retain_from.map_or(last, |from| last.min(from.saturating_sub(1)));
        self.on_purge_damaged(last, snapshot);
    }

    /// Entry `last` cannot be read, and neither can some before it.
    pub(crate) fn on_purge_damaged(&mut self, last: u64, snapshot: LogId) {
        // After a crash, the state machine may be behind the newest snapshot.
        let covered = snapshot.index.min(self.applied);
        if self.log.purged().index < last && last <= covered {
            self.purge_behind(covered, last);
        }
    }

    /// Purges the entries that a snapshot covers, except those that followers or the hold still need. Entries up to `damaged` are
    /// always purged.
    fn purge_behind(&mut self, snapshot: u64, damaged: u64) {
        let needed = self.slowest_healthy_match(damaged).unwrap_or(snapshot);
        let bound = snapshot.saturating_sub(self.config.max_entries_behind_snapshot);
        let pinned = self.pinned_by_snapshots(damaged).unwrap_or(snapshot);
        let mut up_to = snapshot.min(needed.max(bound)).min(pinned);
        if let Some(from) = self.retain_from.filter(|from| *from <= up_to)
            && !self.config.breaks(Mutant::PurgeIgnoresHolds)
        {
            up_to = from.saturating_sub(1).max(damaged);
            self.deferred_purge = self.deferred_purge.max(Some(snapshot));
        }
        if self.config.breaks(Mutant::PurgeBeyondSnapshot) {
            up_to = self.applied;
        }
        if up_to <= self.log.purged().index {
            return;
        }
        if let Some(up_to) = self.log.id_at(up_to) {
            self.purge(up_to, None);
        }
    }

    /// The lowest match index of the responding followers, except those that need entry `damaged`.
    fn slowest_healthy_match(&self, damaged: u64) -> Option<u64> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let healthy = |contact| contact + self.config.election_timeout_max >= self.now;
        let replicating = leader.peers.values().filter(|p| p.flow != Flow::Snapshot && p.matched >= damaged);
        replicating.filter(|p| p.has_answered && healthy(p.contact)).map(|p| p.matched).min()
    }

    /// The index after which the receivers of snapshots in flight will continue. If it were purged, each would need another snapshot.
    /// A receiver that is silent, or would need entry `damaged`, holds nothing back.
    fn pinned_by_snapshots(&self, damaged: u64) -> Option<u64> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let healthy = |contact| contact + self.config.election_timeout_max >= self.now;
        let receiving = leader.peers.values().filter(|p| p.flow == Flow::Snapshot && p.pinned >= damaged);
        receiving.filter(|p| healthy(p.contact)).map(|p| p.pinned).min()
    }

    /// Purges the log up to `up_to`, or all of it if it does not contain that entry.
    fn purge(&mut self, up_to: LogId, membership: Option<Membership>) {
        let holds = self.log.id_at(up_to.index) == Some(up_to);
        let earlier = self.writes.stage_purge(up_to, holds, self.now, self.log.last().index);
        self.actions.extend(earlier.map(Action::Write));
        self.log.purge(up_to, membership);
        self.on_membership_changed();
    }

    /// Handles the end of a snapshot transfer. `installed` is the snapshot's last entry if the follower now has it.
    pub(crate) fn on_snapshot_sent(&mut self, to: NodeId, session: u64, installed: Option<LogId>) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&to) else { return };
        if progress.session != session || progress.flow != Flow::Snapshot {
            return;
        }
        self.sessions += 1;
        match installed {
            Some(at) => {
                progress.probe(at.index + 1, self.sessions);
                progress.must_send = true;
            }
            // Retry at the next heartbeat.
            None => progress.probe(progress.next, self.sessions),
        }
    }
}
