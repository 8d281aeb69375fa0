//! The receiver of AppendEntries (§3.5, Figure 2).

use d_engine_core::{Entry, EntryKind, LogId, Membership};

use crate::raft::{Raft, RoleState};
use crate::status::Bad;
use crate::{Append, AppendOutcome, AppendReply, Body, Mutant, NodeId};

impl Raft {
    pub(crate) fn on_append(&mut self, from: NodeId, term: u64, append: Append) {
        let (session, round) = (append.session, append.round);
        let reply = |outcome| Body::AppendReply(AppendReply { session, round, outcome });
        if term < self.term && !self.config.breaks(Mutant::AcceptStaleTerm) {
            // The sender may lead this node's term by now, and would take the echo for a round of that term.
            return self
                .send(from, Body::AppendReply(AppendReply { session, round: 0, outcome: AppendOutcome::Stale }));
        }
        if self.leader.is_some_and(|leader| leader != from) {
            return self.bad_message(Bad::RivalLeader);
        }
        let is_of_the_future = append.entries.last().is_some_and(|entry| entry.term > term);
        if !append.is_well_formed() || is_of_the_future || !append.entries.iter().all(is_readable) {
            return self.bad_message(Bad::Malformed);
        }
        if let Some(conflict) = self.conflict_with_append(&append) {
            return self.stop_as_ahead(from, term, &conflict);
        }
        self.learn_term_from(from, &append);
        if self.may_have_forgotten_terms() {
            return;
        }
        self.hear_leader(from);
        self.announced_commit = self.announced_commit.max(append.commit);
        self.leader_session = session;
        if let Some(why) = self.lost_acknowledged_entries(&append) {
            if self.doubt_explains_lost_entries() {
                return;
            }
            self.has_lost_entries = true;
            return self.fail(why);
        }
        let is_heartbeat = append.entries.is_empty();
        let commit = append.commit;
        match self.take_entries(append) {
            Ok(matched) => {
                self.maybe_join();
                self.verified = self.verified.max(matched);
                self.acknowledge(from, session, round, matched, is_heartbeat);
                let beyond = self.config.breaks(Mutant::CommitBeyondMessageEnd);
                self.follow_commit(commit.min(if beyond { self.log.last().index } else { matched }));
            }
            Err(Mismatch { prev, hint }) => self.send(from, reply(AppendOutcome::Rejected { prev, hint })),
        }
    }

    /// Detects the loss of acknowledged entries. Within a term, a follower never removes what it has acknowledged. If
    /// such entries are missing, the disk was restored from an older copy or ignored an fsync, and none of its data can
    /// be trusted.
    fn lost_acknowledged_entries(&self, append: &Append) -> Option<String> {
        // A delayed message may be addressed to this node's previous incarnation.
        if append.receiver != self.identity.incarnation {
            return None;
        }
        let acknowledged = append.matched;
        let last = self.log.last();
        (acknowledged > last.index).then(|| {
            format!(
                "this node acknowledged entries up to index {acknowledged} in term {}, but its log ends at entry \
                 {last}: either its data directory was restored from an older copy, \
                 or its disk lost data after an fsync",
                self.term
            )
        })
    }

    /// Any AppendEntries from the current leader restarts the election timer, even if it is rejected.
    pub(crate) fn hear_leader(&mut self, from: NodeId) {
        if self.leader != Some(from) || !matches!(self.role, RoleState::Follower) {
            self.follow(Some(from));
        }
        self.heard_at = Some(self.now);
        self.end_elections();
        self.reset_election_timer();
    }

    /// Treats part of a message from the current leader as a heartbeat, and responds so that the leader passes check-quorum.
    ///
    /// The response echoes round 0, which confirms no read and extends no lease, because the bytes may have been sent long ago.
    pub(crate) fn on_receiving(&mut self, from: NodeId) {
        let follows = matches!(self.role, RoleState::Follower) && self.leader == Some(from);
        if follows && !self.config.breaks(Mutant::PartialMessageIsSilence) {
            self.hear_leader(from);
            let reply = AppendReply { session: self.leader_session, round: 0, outcome: AppendOutcome::Pending };
            self.send(from, Body::AppendReply(reply));
        }
    }

    /// Makes the log match the message, and returns the message's last index.
    fn take_entries(&mut self, append: Append) -> Result<u64, Mismatch> {
        let (end, prev) = (append.end(), append.prev);
        let purged = self.log.purged();
        if end <= purged.index {
            return Ok(end);
        }
        let skip_check =
            self.config.breaks(Mutant::AppendWithoutConsistencyCheck) && prev.index <= self.log.last().index;
        if prev.index >= purged.index && self.log.term_at(prev.index) != Some(prev.term) && !skip_check {
            let hint = self.log.newest_at_most(prev.index, prev.term);
            return Err(Mismatch { prev: prev.index, hint });
        }
        let mut entries = append.entries;
        let present = entries
            .iter()
            .take_while(|entry| entry.index <= purged.index || self.log.term_at(entry.index) == Some(entry.term));
        let present = present.count();
        entries.drain(..present);
        if let Some(first) = entries.first().filter(|first| first.index <= self.log.last().index) {
            self.replace_from(first.index);
        }
        let drops_rest = self.config.breaks(Mutant::TruncateWithoutConflict) && entries.is_empty();
        if drops_rest && end >= self.commit && end < self.log.last().index {
            self.replace_from(end + 1);
        }
        for entry in entries {
            self.append_entry(entry)
                .expect("a message with an invalid membership entry must already have been dropped");
        }
        if self.config.breaks(Mutant::AcknowledgeOwnLastIndex) {
            return Ok(self.log.last().index);
        }
        Ok(end)
    }

    /// Truncates the log. Must only be called at an entry whose term conflicts with the leader's.
    fn replace_from(&mut self, from: u64) {
        assert!(from > self.commit, "committed entries must not be truncated");
        let by_index = self.config.breaks(Mutant::PersistedByIndexOnly);
        let earlier = self.writes.stage_truncate(from, self.now, self.log.last().index, by_index);
        self.actions.extend(earlier.map(crate::Action::Write));
        if self.config.breaks(Mutant::MembershipNotRolledBack) {
            self.log.truncate_entries(from);
        } else {
            self.log.truncate(from);
        }
        self.on_membership_changed();
    }

    /// Acknowledges the message's last index once it is durable. Heartbeats and new confirmation rounds are echoed
    /// immediately, because they confirm leadership, not durability.
    fn acknowledge(&mut self, to: NodeId, session: u64, round: u64, matched: u64, is_heartbeat: bool) {
        let reply = |outcome| Body::AppendReply(AppendReply { session, round, outcome });
        let accepted = reply(AppendOutcome::Accepted { matched });
        let is_durable = matched <= self.writes.persisted_index() && self.writes.is_hard_state_durable();
        if is_durable || self.config.breaks(Mutant::AcknowledgeBeforePersist) {
            self.echoed_round = self.echoed_round.max(round);
            return self.send(to, accepted);
        }
        if is_heartbeat || round > self.echoed_round {
            self.echoed_round = self.echoed_round.max(round);
            self.send(to, reply(AppendOutcome::Pending));
        }
        // Hold each acknowledgement only once, so that heartbeats do not pile them up while the disk is stalled.
        if self.held_acknowledgement != Some((session, matched)) {
            if self.held_acknowledgement.is_some_and(|(promised, _)| promised != session) {
                self.writes.forget_acknowledgements(Some(session));
            }
            self.held_acknowledgement = Some((session, matched));
            self.send_once_durable(to, accepted);
        }
    }

    /// If `at` is from this term, the leader's log contains it, and this log matches the leader's up to `verified`.
    ///
    /// A later term may have committed it. A leader of a term in between could then lack it, and a late message from that leader would
    /// make this node stop as ahead. There is no such leader if every election needs the vote of this node or of its leader.
    pub(crate) fn on_committed(&mut self, at: LogId) {
        let Some(leader) = self.leader.filter(|_| matches!(self.role, RoleState::Follower)) else { return };
        let is_settled = self.log.possible_memberships(self.commit).count() == 1;
        if at.term == self.term && is_settled && self.forms_quorum_with(leader) {
            self.follow_commit(at.index.min(self.verified));
        }
    }

    /// Advances the commit index. The leader must have committed `commit`, and the logs must match up to it.
    pub(crate) fn follow_commit(&mut self, commit: u64) {
        if commit > self.commit {
            self.commit = commit;
            self.maybe_apply();
        }
    }
}

/// Whether the entry can be decoded. A message is accepted whole or not at all, so this is checked before the log
/// changes.
fn is_readable(entry: &Entry) -> bool {
    entry.kind != EntryKind::Membership || Membership::decode(&entry.data).is_ok()
}

/// The log does not hold the entry that precedes a message's entries.
struct Mismatch {
    prev: u64,
    hint: LogId,
}
