//! A log in doubt: it may lack acknowledged entries, because its damaged tail was discarded or its directory is a copy.
//!
//! The node then judges candidates by a *floor* as well as by its last entry, and does not campaign. Reports from other
//! nodes lower the floor, and the doubt ends once the durable log reaches it. A copy may also have forgotten terms and votes, so it
//! stays silent until it has found a bound for them. `DESIGN.md` has the safety argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use d_engine_core::{EntryKind, LogId};

use crate::progress::Progress;
use crate::raft::{Raft, RoleState};
use crate::status::Bad;
use crate::{Action, Append, Body, DoubtStatus, LastEntry, Mutant, NodeId, Witness};

/// The term of a doubt that has no bound yet. It is above every real one, and so is the floor.
const UNKNOWN_TERM: u64 = u64::MAX;

/// The state of a node whose log is in doubt.
#[derive(Debug, Clone)]
pub(crate) struct Doubt {
    /// No lost entry has a higher term, and neither has a forgotten vote that can still count.
    term: u64,
    is_copy: bool,
    /// While the term is unknown: the latest sender of an append, which may be missing from the copy's configuration.
    caller: Option<NodeId>,
    /// While the term is unknown: the term and the last index in the first report of the latest leader.
    reported_by_leader: Option<LogId>,
    /// A log that ends at or after this entry holds every committed entry that this node may have lost.
    floor: LogId,
    /// Distinguishes responses from those to an earlier run.
    nonce: u64,
    pub(crate) ask_at: Duration,
    /// The latest report of each node, with the term in which it was sent.
    reports: BTreeMap<NodeId, (u64, LastEntry)>,
}

impl Raft {
    pub(crate) fn on_log_in_doubt(&mut self) {
        // A node acknowledges nothing before it is durably formed.
        if !matches!(self.role, RoleState::Follower) || self.config.breaks(Mutant::DamagedTailIsTorn) {
            return self.actions.push_back(Action::ClearDoubt);
        }
        self.begin_doubt(self.term, false);
    }

    pub(crate) fn on_copy(&mut self) {
        if !self.identity.formed || self.config.breaks(Mutant::CopyIsTrusted) {
            return self.actions.push_back(Action::ClearDoubt);
        }
        let term = if self.config.breaks(Mutant::CopyKnowsItsTerm) { self.term } else { UNKNOWN_TERM };
        self.begin_doubt(term, true);
    }

    fn begin_doubt(&mut self, term: u64, is_copy: bool) {
        self.doubt = Some(Box::new(Doubt {
            term,
            is_copy,
            caller: None,
            reported_by_leader: None,
            floor: LogId::new(term, u64::MAX),
            nonce: self.pre_vote_round,
            ask_at: self.now,
            reports: BTreeMap::new(),
        }));
        self.weigh_reports();
    }

    /// Whether this node may have promised to ignore the current leader, and so must follow none.
    pub(crate) fn may_have_forgotten_terms(&self) -> bool {
        self.doubt.as_ref().is_some_and(|doubt| doubt.term == UNKNOWN_TERM)
    }

    /// Takes the term as the bound once its leader has committed a new entry without this node. No earlier election can then succeed.
    pub(crate) fn learn_term_from(&mut self, leader: NodeId, append: &Append) {
        let Some(doubt) = self.doubt.as_mut().filter(|doubt| doubt.term == UNKNOWN_TERM) else { return };
        doubt.caller = Some(leader);
        let is_proven =
            |reported: &LogId| append.commit > reported.index || self.config.breaks(Mutant::CopyTrustsAnyLeader);
        if let Some(reported) = doubt.reported_by_leader.filter(|it| it.term == self.term).filter(is_proven) {
            doubt.term = self.term;
            doubt.floor = LogId::new(self.term, reported.index + 1);
        }
    }

    /// Whether a candidate whose log ends at `last` has every committed entry that this node may have lost.
    pub(crate) fn covers_lost_entries(&self, last: LogId) -> bool {
        self.doubt.as_ref().is_none_or(|doubt| last >= doubt.floor)
    }

    /// Ends the doubt once the durable log has reached the floor.
    pub(crate) fn maybe_end_doubt(&mut self) {
        let Some(doubt) = &self.doubt else { return };
        // A copy's next start trusts the stored term.
        if doubt.is_copy && !self.writes.is_hard_state_durable() {
            return;
        }
        let is_contacted = self.leader.is_some() && self.config.breaks(Mutant::ContactEndsDoubt);
        if is_contacted || self.log.id_at(self.writes.persisted_index()).is_some_and(|last| last >= doubt.floor) {
            self.doubt = None;
            self.actions.push_back(Action::ClearDoubt);
        }
    }

    /// Asks the leader for its last entry, or every witness if there is no leader.
    pub(crate) fn ask_for_last_entries(&mut self) {
        let Some(doubt) = self.doubt.as_mut().filter(|doubt| doubt.ask_at <= self.now) else { return };
        doubt.ask_at = self.now + self.config.heartbeat_interval;
        let (nonce, doubt_term) = (doubt.nonce, doubt.term);
        let caller = doubt.caller.filter(|_| doubt_term == UNKNOWN_TERM);
        let asked: BTreeSet<NodeId> = match self.leader {
            Some(leader) => [leader].into(),
            None => self.needed_reports().into_keys().chain(caller).collect(),
        };
        for to in asked {
            self.send(to, Body::LastEntryRequest { nonce, doubt_term });
        }
    }

    /// Whether the doubt explains a match index of the leader that is beyond the end of this log. The next request for the
    /// leader's last entry makes it forget that index.
    pub(crate) fn doubt_explains_lost_entries(&self) -> bool {
        self.doubt.as_ref().is_some_and(|doubt| doubt.term == self.term)
    }

    pub(crate) fn on_last_entry_request(&mut self, from: NodeId, incarnation: u128, nonce: u64, doubt_term: u64) {
        let last = self.log.last();
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.peers.get_mut(&from)
            && progress.incarnation == incarnation
            && progress.doubt_nonce != Some(nonce)
        {
            // In a new session, acknowledgements from before the follower's restart no longer count.
            self.sessions += 1;
            let old = std::mem::replace(progress, Progress::new(incarnation, last.index, self.sessions, self.now));
            (progress.contact, progress.has_answered) = (old.contact, old.has_answered);
            (progress.acked_round, progress.doubt_nonce) = (old.acked_round, Some(nonce));
        }
        // The response promises to accept no entries from older terms. The sender asks again.
        if self.writes.is_hard_state_durable() {
            let is_leader = matches!(self.role, RoleState::Leader(_));
            let (witnesses, may_lead) = (self.witnesses(doubt_term).into_values().collect(), self.may_be_voter());
            self.send(from, Body::LastEntry(LastEntry { nonce, last, is_leader, witnesses, may_lead }));
        }
        // An idle leader would never commit the entry that a copy waits for.
        if let RoleState::Leader(leader) = &self.role
            && leader.peers.get(&from).is_some_and(|progress| progress.incarnation == incarnation)
            && doubt_term == UNKNOWN_TERM
            && self.commit == last.index
            && self.full.is_none()
            && !self.is_handing_over()
        {
            self.append_own(EntryKind::Noop, Bytes::new());
        }
    }

    pub(crate) fn on_last_entry(&mut self, from: NodeId, incarnation: u128, term: u64, report: LastEntry) {
        let is_member = (self.log.possible_memberships(self.commit))
            .any(|(_, membership)| membership.member(from).is_some_and(|member| member.incarnation == incarnation))
            || self.needed_reports().get(&from).is_some_and(|witness| witness.incarnation == incarnation);
        let Some(doubt) = self.doubt.as_mut().filter(|doubt| doubt.nonce == report.nonce) else {
            return self.bad_message(Bad::Stale);
        };
        // The lost entries may include the configuration that added the leader.
        if report.is_leader && term == doubt.term && (is_member || self.leader == Some(from)) {
            doubt.floor = doubt.floor.min(report.last);
        }
        if report.is_leader && doubt.term == UNKNOWN_TERM && doubt.reported_by_leader.is_none_or(|it| it.term < term) {
            doubt.reported_by_leader = Some(LogId::new(term, report.last.index));
        }
        if is_member && doubt.reports.get(&from).is_none_or(|(earlier, _)| *earlier <= term) {
            doubt.reports.insert(from, (term, report));
            self.weigh_reports();
        }
    }

    /// Once every witness has reported, lowers the floor to the most up-to-date log, even if that is a learner's.
    fn weigh_reports(&mut self) {
        let (needed, own) = (self.needed_reports(), self.log.last());
        let is_sole_voter = self.is_sole_voter();
        let Some(doubt) = &mut self.doubt else { return };
        let reports: Option<Vec<_>> = needed.keys().map(|node| doubt.reports.get(node)).collect();
        let Some(reports) = reports else { return };
        // Every candidate that this node has voted for, and every leader that it has followed, has reported at least that term.
        if doubt.term == UNKNOWN_TERM {
            doubt.term = self.term;
            doubt.floor = LogId::new(self.term, u64::MAX);
        }
        // Until a node has left the term of the doubt, it can still help to commit a lost entry.
        if reports.iter().all(|(term, _)| *term > doubt.term) {
            let best = doubt.reports.values().map(|(_, report)| report.last).fold(own, LogId::max);
            // A sole voter commits alone, so an entry that no other node has may still have been acknowledged. A copy
            // cannot tell, and must be able to move.
            if is_sole_voter && best == own && !doubt.is_copy {
                return;
            }
            let best = if self.config.breaks(Mutant::AnyReportsEndDoubt) { own } else { best };
            doubt.floor = doubt.floor.min(best);
        } else if self.term == doubt.term && self.leader.is_none() && reports.iter().all(|(_, it)| !it.is_leader) {
            self.adopt_term(self.term + 1);
        }
    }

    fn is_sole_voter(&self) -> bool {
        let newest = self.log.possible_memberships(self.commit).next();
        newest.is_some_and(|(_, membership)| membership.voters().eq([self.config.node]))
    }

    /// The other nodes that must report: the witnesses of this log, and those of the most up-to-date one, which may
    /// have a configuration that this node has lost.
    fn needed_reports(&self) -> BTreeMap<NodeId, Witness> {
        let Some(doubt) = &self.doubt else { return BTreeMap::new() };
        let mut needed = self.witnesses(doubt.term);
        let best = doubt.best_report().filter(|(_, best)| best.last > self.log.last());
        for witness in best.iter().flat_map(|(_, best)| &best.witnesses) {
            needed.entry(witness.node).or_insert_with(|| witness.clone());
        }
        needed.remove(&self.config.node);
        needed
    }

    /// The nodes that may have formed a quorum with any one voter, in `term` or earlier, to commit an entry that this
    /// log lacks.
    ///
    /// Only the newest configuration can be uncommitted, so two are enough. If the log has reached `term`, any such
    /// entry follows its last one, so the newest is enough. With up to two voters, the next configuration may have a
    /// quorum that consists of one of them and a promoted learner.
    fn witnesses(&self, term: u64) -> BTreeMap<NodeId, Witness> {
        let configurations = if self.log.last().term >= term { 1 } else { 2 };
        let mut witnesses = BTreeMap::new();
        for (_, membership) in self.log.possible_memberships(self.commit).take(configurations) {
            let is_small = membership.voters().count() <= 2;
            for member in membership.members.iter().filter(|member| is_small || membership.is_voter(member.node)) {
                let (node, incarnation) = (member.node, member.incarnation);
                witnesses.entry(node).or_insert_with(|| Witness { node, incarnation, address: member.address.clone() });
            }
        }
        witnesses
    }

    pub(crate) fn doubt_status(&self) -> Option<DoubtStatus> {
        let doubt = self.doubt.as_ref()?;
        let needed = self.needed_reports();
        let waiting_for: Vec<_> = needed.keys().copied().filter(|node| !doubt.reports.contains_key(node)).collect();
        let stranded_on = doubt.stranded_on(self.log.last()).filter(|_| waiting_for.is_empty());
        Some(DoubtStatus {
            is_copy: doubt.is_copy,
            waiting_for,
            witnesses: needed.into_values().collect(),
            stranded_on,
        })
    }
}

impl Doubt {
    fn best_report(&self) -> Option<(NodeId, &LastEntry)> {
        self.reports.iter().map(|(node, (_, report))| (*node, report)).max_by_key(|(_, report)| report.last)
    }

    /// The node with the most up-to-date log, if no node that can campaign has a log that would get this node's vote.
    fn stranded_on(&self, own: LogId) -> Option<NodeId> {
        let (node, best) = self.best_report()?;
        let enough = self.floor.min(best.last);
        let has_candidate = self.reports.values().any(|(_, report)| report.may_lead && report.last >= enough);
        (own < enough && !has_candidate).then_some(node)
    }

    /// Clears the timer, and the caller, which is a witness anyway as long as the membership never changes.
    #[cfg(feature = "simulator")]
    pub(crate) fn forget_requests(&mut self) {
        self.ask_at = Duration::ZERO;
        self.caller = None;
    }

    /// Applies a permutation to the senders of the reports.
    #[cfg(feature = "simulator")]
    pub(crate) fn renumber(&mut self, name: impl Fn(NodeId) -> NodeId) {
        self.reports = std::mem::take(&mut self.reports).into_iter().map(|(node, it)| (name(node), it)).collect();
    }
}
