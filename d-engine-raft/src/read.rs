//! Linearizable reads with a read index (§6.4).
//!
//! The leader returns its commit index once a quorum has shown that it was still in the leader's term *after* the read arrived. A
//! follower asks the leader for that index, and then reads its own copy of the state. Its request shows the same as a response to a
//! round, so if the leader and that follower form a quorum, the leader needs no round.

use std::time::Duration;

use crate::leader::Leader;
use crate::lease::LeaseTerms;
use crate::membership::quorum_value;
use crate::raft::{Raft, RoleState};
use crate::rounds::Rounds;
use crate::status::Bad;
use crate::{Answer, Body, Mutant, NodeId, Rejection};

/// The origin of a read that waits for a read index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asker {
    Local { id: u64 },
    Remote { node: NodeId, nonce: u64, counter: u64 },
}

/// Reads at a leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaderReads {
    /// The read index is unknown until this term's no-op is committed.
    held: Vec<Asker>,
    pub(crate) rounds: Rounds<Asker>,
}

impl LeaderReads {
    fn contains(&self, asker: Asker) -> bool {
        self.held.contains(&asker) || self.rounds.readers().contains(&asker)
    }

    fn len(&self) -> usize {
        self.held.len() + self.rounds.readers().len()
    }
}

/// Reads at a follower. Each round is one request to the leader.
#[derive(Debug, Clone)]
pub(crate) struct ForwardedReads {
    /// Differs after every restart, so that responses to earlier requests are ignored.
    nonce: u64,
    /// The number of the latest request.
    counter: u64,
    rounds: Rounds<u64>,
    resend_at: Duration,
}

impl ForwardedReads {
    pub(crate) fn new(seed: u64) -> Self {
        Self { nonce: seed, counter: 0, rounds: Rounds::default(), resend_at: Duration::ZERO }
    }

    /// When a request must be sent or sent again.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        [self.resend_at(), self.rounds.due_at()].into_iter().flatten().min()
    }

    fn resend_at(&self) -> Option<Duration> {
        self.rounds.oldest().map(|_| self.resend_at)
    }
}

impl Raft {
    pub(crate) fn on_read(&mut self, id: u64, by_lease: bool) {
        let limit = self.config.max_pending_reads;
        let waiting = match &self.role {
            RoleState::Leader(leader) => leader.reads.len(),
            _ => self.forwarded.rounds.readers().len(),
        };
        if waiting >= limit {
            return self.reject(id, Rejection::Busy);
        }
        if let Some(index) = self.lease_index().filter(|_| by_lease) {
            return self.answer(Answer::ReadReady { id, index });
        }
        if matches!(self.role, RoleState::Leader(_)) {
            return self.take_read(Asker::Local { id });
        }
        if !matches!(self.role, RoleState::Follower) || self.leader.is_none() || self.membership().is_none() {
            return self.reject(id, Rejection::NotLeader { leader: self.leader });
        }
        self.forwarded.rounds.push(id);
    }

    /// The read index, if this leader's lease is valid now.
    fn lease_index(&self) -> Option<u64> {
        let until = self.lease_until()?;
        (self.now < until).then_some(self.commit)
    }

    /// When this leader's lease expires, if it has one.
    pub(crate) fn lease_until(&self) -> Option<Duration> {
        let RoleState::Leader(leader) = &self.role else { return None };
        if !self.config.lease || !self.own_term_has_committed() {
            return None;
        }
        leader.lease.until(LeaseTerms::new(&self.log, self.commit, &self.config).length)
    }

    /// Whether a confirmation round or a read index request is in flight.
    pub(crate) fn is_asking(&self) -> bool {
        match &self.role {
            RoleState::Leader(leader) => leader.reads.rounds.oldest().is_some(),
            _ => self.forwarded.rounds.oldest().is_some(),
        }
    }

    /// When another round or request may join those in flight.
    pub(crate) fn next_read_round_at(&self) -> Option<Duration> {
        match &self.role {
            RoleState::Leader(leader) => leader.reads.rounds.next_at(),
            _ => self.forwarded.rounds.next_at(),
        }
    }

    fn knows_read_index(&self) -> bool {
        self.own_term_has_committed() || self.config.breaks(Mutant::ReadBeforeNoop)
    }

    fn take_read(&mut self, asker: Asker) {
        let is_held = !self.knows_read_index();
        let RoleState::Leader(leader) = &mut self.role else { return };
        if is_held {
            return leader.reads.held.push(asker);
        }
        leader.reads.rounds.push(asker);
        if self.config.breaks(Mutant::ReadJoinsRoundUnderWay) {
            leader.reads.rounds.join_newest();
        }
    }

    pub(crate) fn own_term_has_committed(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if self.commit >= leader.noop)
    }

    /// Once the no-op has committed, moves the reads that waited for it to the next round.
    pub(crate) fn release_held_reads(&mut self) {
        if !self.own_term_has_committed() {
            return;
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        let LeaderReads { held, rounds } = &mut leader.reads;
        held.drain(..).for_each(|asker| rounds.push(asker));
    }

    /// Answers the reads of every round that a quorum has echoed. An echo also confirms all earlier rounds.
    pub(crate) fn confirm_reads(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if leader.reads.rounds.oldest().is_none() && !self.config.lease {
            return;
        }
        let Some(membership) = self.log.membership() else { return };
        // The newest round that a quorum has echoed, counting only followers whose match index is at least `since`.
        let confirmed_by = |leader: &Leader, since: u64| {
            quorum_value(membership, |node| match leader.peers.get(&node) {
                _ if node == self.config.node => leader.round,
                Some(progress) if progress.matched >= since => progress.acked_round,
                _ => 0,
            })
        };
        if self.config.lease {
            let terms = LeaseTerms::new(&self.log, self.commit, &self.config);
            let since = if self.config.breaks(Mutant::FormationForgetsLeader) { 0 } else { terms.since };
            let round = confirmed_by(leader, since);
            leader.lease.confirmed(round, self.now, terms.length, &self.config);
        }
        let Some(oldest) = leader.reads.rounds.oldest() else { return };
        let mut confirmed = confirmed_by(leader, 0);
        if self.config.breaks(Mutant::ReadWithoutRound)
            || self.config.breaks(Mutant::EchoConfirmsLaterRounds) && confirmed >= oldest.number
        {
            confirmed = leader.round;
        }
        while let RoleState::Leader(leader) = &mut self.role
            && let Some((asker, round)) = leader.reads.rounds.pop(|round| round.number <= confirmed)
        {
            self.answer_read(asker, Some(round.commit));
        }
    }

    fn answer_read(&mut self, asker: Asker, index: Option<u64>) {
        match (asker, index) {
            (Asker::Local { id }, Some(index)) => self.answer(Answer::ReadReady { id, index }),
            (Asker::Local { id }, None) => self.reject(id, Rejection::NotLeader { leader: self.leader }),
            (Asker::Remote { node, nonce, counter }, index) => {
                self.send(node, Body::ReadIndexReply { nonce, counter, index });
            }
        }
    }

    /// Handles a follower's request. `confirms`: the sender is a member, and was in this node's term when it sent the request.
    pub(crate) fn on_read_index(&mut self, from: NodeId, nonce: u64, counter: u64, confirms: bool) {
        let asker = Asker::Remote { node: from, nonce, counter };
        match &self.role {
            RoleState::Leader(_) if confirms && self.knows_read_index() && self.forms_quorum_with(from) => {
                self.answer_read(asker, Some(self.commit));
            }
            RoleState::Leader(leader) if leader.reads.contains(asker) => {}
            RoleState::Leader(leader) if leader.reads.len() < self.config.max_pending_reads => self.take_read(asker),
            _ => self.answer_read(asker, None),
        }
    }

    pub(crate) fn forms_quorum_with(&self, other: NodeId) -> bool {
        let is_quorum =
            |membership| quorum_value(membership, |node| u64::from(node == other || node == self.config.node)) > 0;
        self.membership().is_some_and(is_quorum) || self.config.breaks(Mutant::RequestConfirmsWithoutQuorum)
    }

    /// Sends one request for all waiting reads, if it is due.
    pub(crate) fn forward_reads(&mut self) {
        let Some(leader) = self.leader.filter(|_| matches!(self.role, RoleState::Follower)) else { return };
        let is_first = self.forwarded.rounds.oldest().is_none();
        if !self.forwarded.rounds.start(self.forwarded.counter + 1, self.commit, self.now) {
            return;
        }
        self.forwarded.counter += 1;
        if is_first {
            self.restart_resend_timer();
        }
        self.ask_read_index(leader);
    }

    /// Resends the latest request, whose response also serves the earlier ones, and rejects the reads that have waited
    /// too long. Even a reachable leader may never respond validly, because it may be missing from this node's
    /// membership.
    pub(crate) fn resend_forwarded_reads(&mut self) {
        if self.forwarded.resend_at().is_none_or(|at| self.now < at) {
            return;
        }
        let (now, patience) = (self.now, self.config.election_timeout_max * 2);
        while let Some((id, _)) = self.forwarded.rounds.pop(|round| round.sent_at + patience <= now) {
            self.reject(id, Rejection::NotLeader { leader: None });
        }
        if self.forwarded.rounds.oldest().is_none() {
            return;
        }
        self.restart_resend_timer();
        let is_silent = self.heard_at.is_none_or(|heard| heard + patience < now);
        match self.leader.filter(|_| !is_silent) {
            Some(leader) => self.ask_read_index(leader),
            None => self.follow(None),
        }
    }

    fn restart_resend_timer(&mut self) {
        self.forwarded.resend_at = self.now + self.config.heartbeat_interval * 2;
    }

    fn ask_read_index(&mut self, leader: NodeId) {
        self.send(leader, Body::ReadIndex { nonce: self.forwarded.nonce, counter: self.forwarded.counter });
    }

    /// Answers the reads of request `counter` and of all earlier ones. Ignores the response if that request is not in flight.
    pub(crate) fn on_read_index_reply(&mut self, nonce: u64, counter: u64, index: Option<u64>) {
        let reads = &self.forwarded;
        let is_in_flight =
            reads.rounds.oldest().is_some_and(|oldest| (oldest.number..=reads.counter).contains(&counter));
        if nonce != reads.nonce && !self.config.breaks(Mutant::ForeignNonceCounts) || !is_in_flight {
            return self.bad_message(Bad::Stale);
        }
        // Such a read needs no further entry, so nothing else would show that the state is part of the leader's history. The request
        // is sent again.
        if index.is_some_and(|index| index <= self.commit) && self.verified < self.commit {
            return;
        }
        let answered = if self.config.breaks(Mutant::ResponseAnswersLaterRequests) { reads.counter } else { counter };
        while let Some((id, _)) = self.forwarded.rounds.pop(|round| round.number <= answered) {
            match index {
                Some(index) => self.answer(Answer::ReadReady { id, index }),
                None => self.reject(id, Rejection::NotLeader { leader: None }),
            }
        }
        self.restart_resend_timer();
        if let Some(index) = index {
            // The leader has committed `index`, and the logs are equal up to `verified`.
            self.follow_commit(index.min(self.verified));
        }
    }

    /// Rejects all reads, because the leader has changed.
    pub(crate) fn reject_waiting_reads(&mut self, leader: Option<NodeId>) {
        let mut askers = Vec::new();
        if let RoleState::Leader(leading) = &mut self.role {
            askers.extend(leading.reads.held.drain(..).chain(leading.reads.rounds.take()));
        }
        askers.extend(self.forwarded.rounds.take().into_iter().map(|id| Asker::Local { id }));
        for asker in askers {
            match asker {
                Asker::Local { id } => self.reject(id, Rejection::NotLeader { leader }),
                remote @ Asker::Remote { .. } => self.answer_read(remote, None),
            }
        }
    }
}
