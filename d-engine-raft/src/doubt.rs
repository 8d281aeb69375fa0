//! A log in doubt: its damaged tail was discarded at startup, and may have held acknowledged entries.
//!
//! The node then judges candidates by a *floor* as well as by its last entry, and does not campaign. Reports from other
//! nodes lower the floor, and the doubt ends once the durable log reaches it. `DESIGN.md` has the safety argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d_engine_core::LogId;

use crate::progress::Progress;
use crate::raft::{Raft, RoleState};
use crate::status::Bad;
use crate::{Action, Body, DoubtStatus, LastEntry, Mutant, NodeId};

/// The state of a node whose log is in doubt.
#[derive(Debug, Clone)]
pub(crate) struct Doubt {
    /// The node's term at startup. No lost entry has a higher one.
    term: u64,
    /// A log that ends at or after this entry holds every committed entry that this node may have lost.
    floor: LogId,
    /// Distinguishes responses from those to an earlier run.
    nonce: u64,
    pub(crate) ask_at: Duration,
    /// The latest report of each node, with the term in which it was sent.
    reports: BTreeMap<NodeId, (u64, LastEntry)>,
    /// Since when the leader has counted on lost entries without responding to a request.
    overrated_since: Option<Duration>,
}

impl Raft {
    pub(crate) fn on_log_in_doubt(&mut self) {
        // A node acknowledges nothing before it is durably formed.
        if !matches!(self.role, RoleState::Follower) || self.config.breaks(Mutant::DamagedTailIsTorn) {
            return self.actions.push_back(Action::ClearDoubt);
        }
        self.doubt = Some(Box::new(Doubt {
            term: self.term,
            floor: LogId::new(self.term, u64::MAX),
            nonce: self.pre_vote_round,
            ask_at: self.now,
            reports: BTreeMap::new(),
            overrated_since: None,
        }));
        self.weigh_reports();
    }

    /// Whether a candidate whose log ends at `last` has every committed entry that this node may have lost.
    pub(crate) fn covers_lost_entries(&self, last: LogId) -> bool {
        self.doubt.as_ref().is_none_or(|doubt| last >= doubt.floor)
    }

    /// Ends the doubt once the durable log has reached the floor.
    pub(crate) fn maybe_end_doubt(&mut self) {
        let Some(doubt) = &self.doubt else { return };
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
        let nonce = doubt.nonce;
        for to in self.leader.map_or_else(|| self.needed_reports(), |leader| BTreeSet::from([leader])) {
            self.send(to, Body::LastEntryRequest { nonce });
        }
    }

    /// Handles a leader whose match index is beyond the end of this log. Returns false if the doubt does not explain
    /// that.
    ///
    /// The next request makes the leader forget the match index. An older version never does, so only a new term helps.
    pub(crate) fn excuse_lost_entries(&mut self) -> bool {
        let Some(doubt) = self.doubt.as_mut().filter(|doubt| doubt.term == self.term) else { return false };
        if *doubt.overrated_since.get_or_insert(self.now) + 2 * self.config.election_timeout_max < self.now {
            self.adopt_term(self.term + 1);
        }
        true
    }

    pub(crate) fn on_last_entry_request(&mut self, from: NodeId, incarnation: u128, nonce: u64) {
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
            let witnesses = self.witnesses().into_iter().collect();
            self.send(from, Body::LastEntry(LastEntry { nonce, last, is_leader, witnesses }));
        }
    }

    pub(crate) fn on_last_entry(&mut self, from: NodeId, incarnation: u128, term: u64, report: LastEntry) {
        let is_member = (self.log.possible_memberships(self.commit))
            .any(|(_, membership)| membership.member(from).is_some_and(|member| member.incarnation == incarnation));
        let Some(doubt) = self.doubt.as_mut().filter(|doubt| doubt.nonce == report.nonce) else {
            return self.bad_message(Bad::Stale);
        };
        // The lost entries may include the configuration that added the leader.
        if report.is_leader && term == doubt.term && (is_member || self.leader == Some(from)) {
            doubt.floor = doubt.floor.min(report.last);
            doubt.overrated_since = None;
        }
        if is_member && doubt.reports.get(&from).is_none_or(|(earlier, _)| *earlier <= term) {
            doubt.reports.insert(from, (term, report));
            self.weigh_reports();
        }
    }

    /// Once every witness has reported, lowers the floor to the most up-to-date log.
    fn weigh_reports(&mut self) {
        let (needed, own) = (self.needed_reports(), self.log.last());
        let Some(doubt) = &mut self.doubt else { return };
        let reports: Option<Vec<_>> = needed.iter().map(|node| doubt.reports.get(node)).collect();
        let Some(reports) = reports else { return };
        // Until a node has left the term of the doubt, it can still help to commit a lost entry.
        if reports.iter().all(|(term, _)| *term > doubt.term) {
            let best = doubt.reports.values().map(|(_, report)| report.last).fold(own, LogId::max);
            let best = if self.config.breaks(Mutant::AnyReportsEndDoubt) { own } else { best };
            doubt.floor = doubt.floor.min(best);
        } else if self.term == doubt.term && self.leader.is_none() && reports.iter().all(|(_, it)| !it.is_leader) {
            self.adopt_term(self.term + 1);
        }
    }

    /// The other nodes that must report: the witnesses of this log, and those of the most up-to-date one, which may
    /// have a configuration that this node has lost.
    fn needed_reports(&self) -> BTreeSet<NodeId> {
        let reports = self.doubt.iter().flat_map(|doubt| doubt.reports.values());
        let best = reports.map(|(_, report)| report).max_by_key(|report| report.last);
        let mut needed = self.witnesses();
        needed.extend(best.filter(|best| best.last > self.log.last()).iter().flat_map(|best| &best.witnesses));
        needed.remove(&self.config.node);
        needed
    }

    /// The nodes that may have formed a quorum with any one voter to commit an entry that this log lacks.
    ///
    /// Only the newest configuration can be uncommitted, so two are enough. With up to two voters, the next one may
    /// have a quorum that consists of one of them and a promoted learner.
    fn witnesses(&self) -> BTreeSet<NodeId> {
        let mut witnesses = BTreeSet::new();
        for (_, membership) in self.log.possible_memberships(self.commit).take(2) {
            let is_small = membership.voters().count() <= 2;
            let members = membership.members.iter().map(|member| member.node);
            witnesses.extend(members.filter(|node| is_small || membership.is_voter(*node)));
        }
        witnesses
    }

    pub(crate) fn doubt_status(&self) -> Option<DoubtStatus> {
        let doubt = self.doubt.as_ref()?;
        let silent = self.needed_reports().into_iter().filter(|node| !doubt.reports.contains_key(node));
        Some(DoubtStatus { waiting_for: silent.collect() })
    }
}
