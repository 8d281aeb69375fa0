//! The consensus core: state, dispatch of inputs, terms. Each part of the protocol has its own file.
//!
//! Handlers filter their input, assert their preconditions, and then act. Nothing here reads a clock or does I/O. Side
//! effects are queued as [`Action`]s.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use d_engine_core::{Entry, EntryKind, HardState, Identity, Membership};

use crate::config::MAX_APPLYING_ENTRIES;
use crate::doubt::Doubt;
use crate::election::{Ballot, YIELDING_TIMEOUTS};
use crate::formation::Formation;
use crate::leader::Leader;
use crate::lineage::Lineages;
use crate::log::Log;
use crate::read::ForwardedReads;
use crate::snapshot::Installing;
use crate::start::StartError;
use crate::status::Bad;
use crate::writes::{OnceDurable, Writes};
use crate::{
    Action, Answer, BadMessages, Body, Boot, Config, Input, Message, NodeId, Rejection, Restored, Role, SnapshotTask,
};

/// The sans-IO consensus core of one replica.
#[derive(Debug, Clone)]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) identity: Identity,
    pub(crate) term: u64,
    pub(crate) voted_for: Option<NodeId>,
    pub(crate) role: RoleState,
    pub(crate) leader: Option<NodeId>,
    pub(crate) log: Log,
    pub(crate) writes: Writes,
    pub(crate) commit: u64,
    /// The highest commit index that a leader has announced. The entries may not have arrived yet. Used only for the
    /// status.
    pub(crate) announced_commit: u64,
    pub(crate) applied: u64,
    /// The highest index sent to the state machine.
    pub(crate) apply_sent: u64,
    /// When this node last heard from a leader, or started (§4.2.3).
    pub(crate) heard_at: Option<Duration>,
    pub(crate) election_at: Duration,
    /// Until then, a pre-vote yields to any voter that refuses it. Zero once this node has heard from a leader or was one.
    pub(crate) yields_until: Duration,
    /// Elections that this node has started since it last heard from a leader or was one.
    pub(crate) elections_begun: u32,
    /// Terms in which this node has voted, for itself or another node, since it last heard from a leader or was one.
    pub(crate) votes_cast: u32,
    /// The highest index known to match the current leader's log.
    pub(crate) verified: u64,
    /// The replication session of the current leader's latest message.
    pub(crate) leader_session: u64,
    /// The incarnation and feature level of each peer, from its handshake.
    pub(crate) offered_levels: BTreeMap<NodeId, (u128, u32)>,
    /// The snapshot that is being installed. Nothing is applied meanwhile.
    pub(crate) installing: Option<Installing>,
    /// The first index that [`Input::Retain`] protects from purging.
    pub(crate) retain_from: Option<u64>,
    /// The last index of the newest snapshot, if the hold has kept entries that it covers.
    pub(crate) deferred_purge: Option<u64>,
    /// The session and index of the latest acknowledgement that had to wait for the disk.
    pub(crate) held_acknowledgement: Option<(u64, u64)>,
    /// The latest confirmation round of the current leader that this node has echoed.
    pub(crate) echoed_round: u64,
    pub(crate) forwarded: ForwardedReads,
    pub(crate) pre_vote_round: u64,
    pub(crate) rng: fastrand::Rng,
    pub(crate) now: Duration,
    pub(crate) actions: VecDeque<Action>,
    /// Responses to requests, which are polled before actions. They have their own queue because they are many, and
    /// actions are large.
    answers: VecDeque<Answer>,
    pub(crate) bad_messages: BadMessages,
    /// The latest replication session number. Numbers are not reused until a restart, even across terms.
    pub(crate) sessions: u64,
    /// The reason, while writes are waiting for space.
    pub(crate) full: Option<String>,
    /// This node has failed because entries that it acknowledged are missing from its log.
    pub(crate) has_lost_entries: bool,
    /// This node has failed because its leader lacks entries that it has committed.
    pub(crate) is_ahead: bool,
    /// Absent unless the runtime records the lineage.
    pub(crate) lineages: Option<Lineages>,
    /// Set while the log may lack entries that this node acknowledged before it started.
    pub(crate) doubt: Option<Box<Doubt>>,
    /// Random id for a cluster that this node may found.
    pub(crate) new_cluster: u128,
}

/// A replica's role, with the state that only this role has.
#[derive(Debug, Clone)]
pub(crate) enum RoleState {
    Unformed(Formation),
    Follower,
    PreCandidate(Ballot),
    Candidate(Ballot),
    Leader(Box<Leader>),
    Failed(String),
}

impl Raft {
    /// Creates a replica from the state that was restored from disk.
    ///
    /// # Errors
    /// The restored state is inconsistent, or does not match the configuration. Nothing has been changed.
    pub fn new(config: Config, restored: Restored, boot: Boot, now: Duration) -> Result<Self, StartError> {
        restored.check(&config)?;
        let hard_state = restored.hard_state.unwrap_or_default();
        let identity = hard_state.identity.unwrap_or(Identity::unformed(config.node, boot.incarnation));
        let applied = restored.last_applied.index;
        let last = restored.log.last.index;
        let mut raft = Self {
            identity,
            term: hard_state.term,
            voted_for: hard_state.voted_for.filter(|_| !config.breaks(crate::Mutant::VoteForgottenAtStart)),
            role: RoleState::Follower,
            leader: None,
            log: Log::new(restored.log, restored.snapshot.map(|(at, membership)| (at.index, membership)), applied),
            writes: Writes::new(last),
            commit: applied,
            announced_commit: 0,
            applied,
            apply_sent: applied,
            // No leader's lease can rely on a directory that has never had an identity.
            heard_at: Some(now)
                .filter(|_| hard_state.identity.is_some() && !config.breaks(crate::Mutant::VoteAtStartInsideLease)),
            election_at: now,
            yields_until: if last > 0 { now + config.election_timeout_max * YIELDING_TIMEOUTS } else { Duration::ZERO },
            elections_begun: 0,
            votes_cast: 0,
            verified: 0,
            leader_session: 0,
            offered_levels: BTreeMap::new(),
            installing: None,
            retain_from: None,
            deferred_purge: None,
            held_acknowledgement: None,
            echoed_round: 0,
            forwarded: ForwardedReads::new(boot.seed),
            // Start at a random round, so that pre-votes granted before a restart do not count.
            pre_vote_round: boot.seed,
            rng: fastrand::Rng::with_seed(boot.seed),
            now,
            actions: VecDeque::new(),
            answers: VecDeque::new(),
            bad_messages: BadMessages::default(),
            sessions: 0,
            full: None,
            has_lost_entries: false,
            is_ahead: false,
            lineages: None,
            doubt: None,
            new_cluster: boot.cluster,
            config,
        };
        raft.begin(hard_state.identity.is_none());
        Ok(raft)
    }

    fn begin(&mut self, is_new: bool) {
        if is_new {
            self.stage_hard_state();
        }
        if self.identity.formed {
            self.reset_election_timer();
            // A sole voter must still wait if its configuration may be uncommitted, because a leader of the previous
            // one may hold a lease.
            let is_settled = self.log.possible_memberships(self.commit).count() == 1;
            if is_settled && self.is_only_voter() {
                self.heard_at = None;
                self.election_at = self.now;
            }
        } else {
            self.begin_formation();
        }
    }

    /// Handles one input. [`Raft::poll_action`] returns the resulting actions. Handle all pending inputs before
    /// polling, so that they share writes and messages.
    pub fn handle(&mut self, now: Duration, input: Input) {
        self.now = self.now.max(now);
        if let RoleState::Failed(why) = &self.role {
            let why = Rejection::Unavailable { why: why.clone() };
            if let Input::Propose { id, .. }
            | Input::Mark { id, .. }
            | Input::Read { id, .. }
            | Input::ChangeMembership { id, .. }
            | Input::Transfer { id, .. } = input
            {
                self.reject(id, why);
            }
            return;
        }
        match input {
            Input::Message { from, message } => self.on_message(from, message),
            Input::Propose { id, command } => self.on_propose(id, EntryKind::Command, command),
            Input::Mark { id, data } => self.on_propose(id, EntryKind::Noop, data),
            Input::Read { id, by_lease } => self.on_read(id, by_lease),
            Input::ChangeMembership { id, base, change } => self.on_change(id, base, &change),
            Input::Transfer { id, to } => self.on_transfer(id, to),
            Input::Persisted { seq } => self.on_persisted(seq),
            Input::StorageFailed { why } => self.fail(why),
            Input::StorageFull { why } => self.on_storage_full(why),
            Input::StorageFreed => self.on_storage_freed(),
            Input::Applied { index } => self.on_applied(index),
            Input::SnapshotMade { last_included } => self.on_snapshot_made(last_included),
            Input::Retain { from } => self.on_retain(from),
            Input::PurgeDamaged { last, snapshot } => self.on_purge_damaged(last, snapshot),
            Input::Purge { last, snapshot } => self.on_purge(last, snapshot),
            Input::SnapshotSent { to, session, installed } => self.on_snapshot_sent(to, session, installed),
            Input::SnapshotReceived { from, term, last_included, membership } => {
                self.on_snapshot_received(from, term, last_included, membership);
            }
            Input::SnapshotInstalled { last_included, ok } => self.on_snapshot_installed(last_included, ok),
            Input::NotSent { to, session, fitting } => self.on_not_sent(to, session, fitting),
            Input::PeerHello { from, incarnation, feature_level } => {
                self.on_peer_hello(from, incarnation, feature_level);
            }
            Input::Unreachable { to } => self.on_unreachable(to),
            Input::Receiving { from } => self.on_receiving(from),
            Input::Timeout => self.on_timeout(),
            Input::LogInDoubt => self.on_log_in_doubt(),
            Input::Copy => self.on_copy(),
            Input::RecordedLineage(recorded) => self.on_recorded_lineage(&recorded),
            Input::Committed { at } => self.on_committed(at),
        }
        self.maybe_end_doubt();
        self.maybe_confirm_lineage();
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Returns the next action, if any.
    pub fn poll_action(&mut self) -> Option<Action> {
        if self.actions.is_empty() && self.answers.is_empty() {
            self.flush();
        }
        self.poll_answer().map(Action::Answer).or_else(|| self.actions.pop_front())
    }

    /// Returns the next response, without polling other actions.
    pub(crate) fn poll_answer(&mut self) -> Option<Answer> {
        self.answers.pop_front()
    }

    /// Turns the work staged by the handled inputs into one write and one round of messages.
    fn flush(&mut self) {
        self.flush_writes();
        self.replicate();
        self.forward_reads();
    }

    /// When the next [`Input::Timeout`] is due.
    pub fn poll_timeout(&self) -> Option<Duration> {
        match &self.role {
            RoleState::Failed(_) => None,
            RoleState::Unformed(formation) => Some(formation.probe_at),
            RoleState::Leader(leader) => [leader.reads.rounds.due_at(), leader.announce_at, Some(leader.heartbeat_at)]
                .into_iter()
                .flatten()
                .min(),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                let election = (self.may_campaign() || self.leader.is_some()).then_some(self.election_at);
                let ask = self.doubt.as_ref().map(|doubt| doubt.ask_at);
                [election, self.forwarded.timeout(), ask].into_iter().flatten().min()
            }
        }
    }

    fn on_timeout(&mut self) {
        match &self.role {
            RoleState::Failed(_) => {}
            RoleState::Unformed(_) => self.on_formation_timeout(),
            RoleState::Leader(_) => self.on_leader_timeout(),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                self.resend_forwarded_reads();
                self.ask_for_last_entries();
                if self.now < self.election_at {
                    return;
                }
                if self.may_campaign() {
                    self.on_election_timeout();
                } else if self.leader.is_some() {
                    // The leader is silent, but this node cannot campaign, so it waits for the next leader.
                    self.follow(None);
                }
            }
        }
    }

    fn on_message(&mut self, from: NodeId, message: Message) {
        // No correct sender reaches such values. Rejecting them keeps later additions from overflowing.
        let is_absurd = message.term > u64::MAX / 2
            || matches!(&message.body, Body::Append(append) if append.prev.index > u64::MAX / 2);
        if message.group != 0 {
            return self.bad_message(Bad::OtherGroup);
        }
        if from == self.config.node || is_absurd {
            return self.bad_message(Bad::Impossible);
        }
        let Message { term, incarnation, body, .. } = message;
        // A member whose log is still empty accepts entries and votes, because a candidate may need it for a majority
        // (§3.4). It also reports its last entry, because a node in doubt may wait for that.
        let is_for_members = match &body {
            Body::Append(_) | Body::LastEntryRequest { .. } => true,
            Body::PreVote { .. } | Body::RequestVote(_) => !self.config.breaks(crate::Mutant::EmptyMemberNeverVotes),
            _ => false,
        };
        match body {
            Body::ResultsRequest { .. } | Body::Results { .. } => return,
            Body::FormationProbe => return self.on_formation_probe(from, incarnation),
            Body::FormationEmpty => return self.on_formation_empty(from, incarnation),
            Body::Formation(entry) => return self.on_formation(entry),
            Body::FormationRefused => return self.on_formation_refused(from),
            Body::Welcome { cluster, receiver } => return self.on_welcome(from, cluster, receiver),
            Body::Lineage { .. } if self.config.breaks(crate::Mutant::LineageIsIgnored) => return,
            Body::Lineage { cluster, lineage } => return self.on_lineage(from, term, cluster, lineage),
            _ if !(self.identity.formed || self.identity.cluster != 0 && is_for_members) => {
                return self.bad_message(Bad::Unformed);
            }
            // Pre-votes and their grants never change the term (§9.6). Nor does a vote request while the leader is
            // alive (§4.2.3).
            Body::PreVote { next_term, round, last } => return self.on_pre_vote(from, next_term, round, last),
            Body::PreVoteReply { granted: true, .. } => {}
            Body::RequestVote(request) if self.is_protecting_leader() && !request.transfer => {
                return self.send(from, Body::VoteReply { granted: false });
            }
            // A removed node must not depose the leader.
            Body::LastEntryRequest { .. } if term > self.term && self.is_protecting_leader() => return,
            _ if term > self.term => self.adopt_term(term),
            _ => {}
        }
        let counts = self.membership().and_then(|m| m.member(from)).is_some_and(|m| m.incarnation == incarnation);
        match body {
            Body::RequestVote(request) => self.on_request_vote(from, term, request),
            Body::Append(append) => self.on_append(from, term, append),
            Body::ReadIndex { nonce, counter } => self.on_read_index(from, nonce, counter, counts && term == self.term),
            Body::TimeoutNow { session } => self.on_timeout_now(from, term, session),
            Body::LastEntryRequest { nonce, doubt_term } => {
                self.on_last_entry_request(from, incarnation, nonce, doubt_term)
            }
            Body::LastEntry(report) => self.on_last_entry(from, incarnation, term, report),
            // The requester's configuration decides which responses count (§4.1).
            _ if !counts && !self.config.breaks(crate::Mutant::CountStrangerIncarnation) => {
                self.bad_message(Bad::Stranger);
            }
            Body::PreVoteReply { round, granted } => self.on_pre_vote_reply(from, round, granted),
            Body::VoteReply { granted } if term == self.term => self.on_vote_reply(from, granted),
            Body::AppendReply(reply) if term == self.term => self.on_append_reply(from, reply),
            Body::ReadIndexReply { nonce, counter, index } => {
                let index = index.filter(|_| term == self.term);
                self.on_read_index_reply(nonce, counter, index);
            }
            _ => self.bad_message(Bad::Stale),
        }
    }

    fn on_persisted(&mut self, seq: u64) {
        let was_saving_hard_state = !self.writes.is_hard_state_durable();
        self.note_own_write_time();
        self.writes.persisted(seq, self.now);
        if was_saving_hard_state && self.writes.is_hard_state_durable() {
            self.await_election_result();
        }
        self.release_held();
        self.maybe_commit();
        self.maybe_apply();
    }

    /// Sends the replies and runs the other steps whose writes have become durable.
    fn release_held(&mut self) {
        let any_term = self.config.breaks(crate::Mutant::ReleaseHeldAcrossTerms);
        while let Some(held) = self.writes.release(self.term, any_term) {
            match held {
                OnceDurable::Send { to, message } => self.actions.push_back(Action::Send { to, message }),
                OnceDurable::OwnVote => self.on_own_vote(),
                OnceDurable::Formed => self.on_formed(),
                OnceDurable::Install(last_included) => {
                    self.actions.push_back(Action::Snapshot(SnapshotTask::Install { last_included }));
                }
            }
        }
    }

    /// Sends `body` once everything staged so far is durable.
    pub(crate) fn send_once_durable(&mut self, to: NodeId, body: Body) {
        let message = self.message(body);
        self.once_durable(OnceDurable::Send { to, message });
    }

    pub(crate) fn once_durable(&mut self, then: OnceDurable) {
        if let OnceDurable::Send { to, message } = &then
            && self.full.is_some()
            && self.config.breaks(crate::Mutant::PromisesOvertakeFullDisk)
        {
            self.actions.push_back(Action::Send { to: *to, message: message.clone() });
        }
        self.writes.hold(self.term, then);
        if self.writes.is_settled() {
            self.release_held();
        }
    }

    fn on_applied(&mut self, index: u64) {
        assert!(index <= self.apply_sent, "the applied index must not exceed the last index sent to the state machine");
        self.applied = self.applied.max(index);
        self.log.applied(index);
        self.maybe_apply();
    }

    /// Applies the entries that are committed and locally durable. `Apply` never passes the persisted index, so a
    /// `last_applied` beyond the log at startup proves that the log was lost. It also waits for the hard state, so that
    /// a node that has applied anything knows which cluster it belongs to.
    pub(crate) fn maybe_apply(&mut self) {
        let unpersisted = self.config.breaks(crate::Mutant::ApplyBeforePersisted);
        let durable = if unpersisted { self.log.last().index } else { self.writes.persisted_index() };
        let up_to = self.commit.min(durable).min(self.applied + MAX_APPLYING_ENTRIES);
        let is_owned = self.writes.is_hard_state_durable() && self.installing.is_none();
        if up_to > self.apply_sent && is_owned {
            self.apply_sent = up_to;
            self.actions.push_back(Action::Apply { up_to });
        }
    }

    /// Stops participating until a restart, because the stored data cannot be trusted.
    pub(crate) fn fail(&mut self, why: String) {
        self.reject_waiting_reads(None);
        self.abandon_leadership_work(Some("its storage failed"));
        self.leader = None;
        self.full = None;
        self.role = RoleState::Failed(why);
    }

    /// Moves to a newer term as a follower, and clears the vote (§3.3).
    pub(crate) fn adopt_term(&mut self, term: u64) {
        assert!(term > self.term, "the new term must be greater than the current term");
        self.term = term;
        self.voted_for = None;
        self.stage_hard_state();
        self.follow(None);
    }

    /// Becomes a follower in the current term, of `leader` if one is known.
    pub(crate) fn follow(&mut self, leader: Option<NodeId>) {
        if self.leader != leader {
            self.reject_waiting_reads(leader);
            self.verified = 0;
            self.echoed_round = 0;
            self.held_acknowledgement = None;
            // Drop held acknowledgements, so that they do not pile up when leaders come and go while the disk is
            // stalled. If this leader returns, its next message is acknowledged again.
            if !self.config.breaks(crate::Mutant::ReleaseHeldAcrossTerms) {
                self.writes.forget_acknowledgements(None);
            }
        }
        if matches!(self.role, RoleState::Leader(_)) {
            self.abandon_leadership_work(None);
            self.reset_election_timer();
        }
        self.leader = leader;
        self.role = RoleState::Follower;
    }

    pub(crate) fn stage_hard_state(&mut self) {
        let state = HardState::new(self.term, self.voted_for, Some(self.identity));
        let earlier = self.writes.stage_hard_state(state, self.now, self.log.last().index);
        self.actions.extend(earlier.map(Action::Write));
    }

    /// Appends an entry to the log, and stages it for writing.
    pub(crate) fn append_entry(&mut self, entry: Entry) -> Result<(), d_engine_core::Error> {
        let membership = match entry.kind {
            EntryKind::Membership => Some(Membership::decode(&entry.data)?),
            EntryKind::Command | EntryKind::Noop => None,
        };
        let changed = membership.is_some();
        self.log.append(&entry, membership);
        self.writes.stage_entry(entry);
        if changed {
            self.on_membership_changed();
        }
        Ok(())
    }

    pub(crate) fn flush_writes(&mut self) {
        let write = self.writes.take_staged(self.now, self.log.last().index);
        self.actions.extend(write.map(Action::Write));
    }

    pub(crate) fn message(&self, body: Body) -> Message {
        Message { term: self.term, incarnation: self.identity.incarnation, group: 0, body }
    }

    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        let message = self.message(body);
        self.actions.push_back(Action::Send { to, message });
    }

    pub(crate) fn reject(&mut self, id: u64, why: Rejection) {
        self.answer(Answer::Rejected { id, why });
    }

    pub(crate) fn answer(&mut self, answer: Answer) {
        self.answers.push_back(answer);
    }

    pub(crate) fn bad_message(&mut self, why: Bad) {
        self.bad_messages.count(why);
    }

    pub(crate) fn membership(&self) -> Option<&Membership> {
        self.log.membership()
    }

    /// The newest configuration with its index.
    pub(crate) fn newest_membership(&self) -> Option<(u64, &Membership)> {
        self.log.newest_membership()
    }

    /// The other members of the newest configuration.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        let members = self.membership().map_or(&[][..], |membership| &membership.members);
        members.iter().map(|member| member.node).filter(|node| *node != self.config.node).collect()
    }

    pub(crate) fn role(&self) -> Role {
        match self.role {
            RoleState::Unformed(_) => Role::Unformed,
            RoleState::Follower => Role::Follower,
            RoleState::PreCandidate(_) => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
            RoleState::Failed(_) => Role::Failed,
        }
    }
}
