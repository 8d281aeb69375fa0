//! Cluster formation (bootstrap): a node forms a cluster alone, or with other founders that are all empty.
//!
//! Every founder probes all the others. Once *all* have reported that they are empty, the one with the lowest id writes
//! the first entry, a membership with a random cluster id, and sends it to every node that asks. A node that belongs to
//! no cluster never votes, campaigns or acknowledges entries. A node that a member has welcomed does vote, because the
//! configuration names its incarnation.

use std::collections::BTreeMap;
use std::time::Duration;

use d_engine_core::{ClusterSettings, Entry, EntryKind, Member, MemberKind, Membership};

use crate::config::FIRST_FEATURE_LEVEL;
use crate::raft::{Raft, RoleState};
use crate::status::Bad;
use crate::writes::OnceDurable;
use crate::{Body, Mutant, NodeId};

/// Term of the entry that forms a cluster.
const FORMATION_TERM: u64 = 1;

/// The state of an unformed node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Formation {
    pub(crate) probe_at: Duration,
    /// Incarnations of founders that said they are empty.
    empty: BTreeMap<NodeId, u128>,
    /// The first entry is staged; waiting for the disk.
    storing: bool,
    /// Founders that belong to a cluster without this directory.
    pub(crate) refused_by: Vec<NodeId>,
}

impl Raft {
    pub(crate) fn begin_formation(&mut self) {
        self.role = RoleState::Unformed(Formation { probe_at: self.now, ..Formation::default() });
        if self.identity.cluster != 0 {
            // A member has welcomed this node. Finish joining if the entries became durable but the hard state did not.
            return self.maybe_join();
        }
        if let Some(membership) = self.log.formation().cloned() {
            // The first entry became durable, but the hard state that records the formation did not.
            return self.store_formation(&membership);
        }
        if !self.config.join && self.config.founders.iter().all(|(node, _)| *node == self.config.node) {
            let member = self.founder(self.config.node, self.identity.incarnation);
            self.found(vec![member]);
        }
    }

    fn founder(&self, node: NodeId, incarnation: u128) -> Member {
        let listed = self.config.founders.iter().find(|(id, _)| *id == node);
        let address = listed.map_or(&self.config.address, |(_, address)| address);
        Member::new(node, incarnation, address, MemberKind::Voter)
    }

    fn found(&mut self, members: Vec<Member>) {
        let settings = ClusterSettings::new(
            self.config.election_timeout_min.as_millis() as u64,
            self.config.clock_drift_ppm,
            FIRST_FEATURE_LEVEL,
        );
        let membership = Membership::new(self.new_cluster, members, settings);
        let entry = formation_entry(&membership);
        self.append_entry(entry).expect("a membership that was just encoded must be decodable");
        self.store_formation(&membership);
    }

    /// Stages the hard state after the first entry. The order matters: a node refuses to start if it is formed but has
    /// no log.
    fn store_formation(&mut self, membership: &Membership) {
        if let RoleState::Unformed(formation) = &mut self.role {
            formation.storing = true;
        }
        self.identity = self.identity.form(membership.cluster);
        self.term = FORMATION_TERM;
        self.stage_hard_state();
        self.once_durable(OnceDurable::Formed);
    }

    /// Completes the formation once the first entry and the identity are durable.
    pub(crate) fn on_formed(&mut self) {
        if !matches!(self.role, RoleState::Unformed(_)) {
            return;
        }
        self.role = RoleState::Follower;
        if self.config.breaks(Mutant::FormationForgetsLeader) {
            self.heard_at = None;
        }
        self.reset_election_timer();
        if self.is_only_voter() {
            return self.on_election_timeout();
        }
        if let Some(membership) = self.log.formation().cloned() {
            let is_lowest = membership.members.first().is_some_and(|member| member.node == self.config.node);
            if is_lowest {
                // No other node can win before it has the entry, so the node that distributes it can campaign early.
                self.election_at = self.now + self.config.heartbeat_interval;
                self.others().into_iter().for_each(|to| self.send(to, Body::Formation(formation_entry(&membership))));
            }
        }
    }

    pub(crate) fn on_formation_timeout(&mut self) {
        let interval = self.config.heartbeat_interval;
        let RoleState::Unformed(formation) = &mut self.role else { return };
        if self.now < formation.probe_at {
            return;
        }
        formation.probe_at = self.now + interval;
        if formation.storing || self.identity.cluster != 0 {
            return;
        }
        let founders = self.config.founders.iter().map(|(node, _)| *node);
        let others: Vec<_> = founders.filter(|node| *node != self.config.node).collect();
        others.into_iter().for_each(|node| self.send(node, Body::FormationProbe));
    }

    pub(crate) fn on_formation_probe(&mut self, from: NodeId, incarnation: u128) {
        if let RoleState::Unformed(formation) = &self.role {
            // The founder records this incarnation permanently, so it must be durable first. Until then, the founder
            // keeps probing. A joining node belongs to an existing cluster, and must not help wiped founders to form
            // another.
            if !formation.storing && self.writes.is_settled() && self.identity.cluster == 0 && !self.config.join {
                self.send(from, Body::FormationEmpty);
            }
            return;
        }
        if !self.identity.formed {
            return;
        }
        let listed =
            |membership: &Membership| membership.member(from).is_some_and(|member| member.incarnation == incarnation);
        match self.log.formation().filter(|membership| listed(membership)) {
            Some(membership) => {
                let entry = formation_entry(membership);
                self.send(from, Body::Formation(entry));
            }
            // The first entry has been purged. The next leader will catch this member up, but may need its vote first.
            None if self.membership().is_some_and(listed) => {
                if !self.config.breaks(Mutant::PurgedFormationIsForgotten) {
                    self.send(from, Body::Welcome { cluster: self.identity.cluster, receiver: incarnation });
                }
            }
            None => self.send(from, Body::FormationRefused),
        }
    }

    pub(crate) fn on_formation_empty(&mut self, from: NodeId, incarnation: u128) {
        let RoleState::Unformed(formation) = &mut self.role else { return };
        let founders = &self.config.founders;
        // A welcomed node belongs to a cluster, so a late response must not make it found another.
        if formation.storing || self.identity.cluster != 0 || !founders.iter().any(|(node, _)| *node == from) {
            return;
        }
        formation.refused_by.retain(|node| *node != from);
        formation.empty.insert(from, incarnation);
        let is_lowest = founders.iter().all(|(node, _)| *node >= self.config.node);
        let all_empty =
            founders.iter().all(|(node, _)| *node == self.config.node || formation.empty.contains_key(node));
        if is_lowest && all_empty {
            let mut empty = std::mem::take(&mut formation.empty);
            empty.insert(self.config.node, self.identity.incarnation);
            let members = empty.iter().map(|(node, incarnation)| self.founder(*node, *incarnation)).collect();
            self.found(members);
        }
    }

    pub(crate) fn on_formation(&mut self, entry: Entry) {
        let RoleState::Unformed(formation) = &self.role else { return };
        if formation.storing || self.identity.cluster != 0 {
            return;
        }
        let membership = match Membership::decode(&entry.data) {
            Ok(membership) if entry == formation_entry(&membership) => membership,
            _ => return self.bad_message(Bad::Malformed),
        };
        let listed = membership.member(self.config.node);
        if listed.is_none_or(|member| member.incarnation != self.identity.incarnation) {
            return self.bad_message(Bad::Stranger);
        }
        if self.append_entry(entry).is_err() {
            return self.bad_message(Bad::Malformed);
        }
        self.store_formation(&membership);
    }

    pub(crate) fn on_formation_refused(&mut self, from: NodeId) {
        let RoleState::Unformed(formation) = &mut self.role else { return };
        // A welcomed node ignores late refusals.
        if self.identity.cluster != 0 {
            return;
        }
        formation.empty.remove(&from);
        if !formation.refused_by.contains(&from) {
            formation.refused_by.push(from);
        }
    }

    /// Handles a welcome from a member whose configuration includes this node. From now on, the node votes and accepts
    /// entries, and the first entry makes it formed. If `from` names a different incarnation, this node (which may have
    /// been wiped) is not a member and stays out.
    pub(crate) fn on_welcome(&mut self, from: NodeId, cluster: u128, receiver: u128) {
        if !matches!(&self.role, RoleState::Unformed(formation) if !formation.storing)
            || self.identity.cluster == cluster
        {
            return;
        }
        if receiver != self.identity.incarnation && !self.config.breaks(Mutant::StrangerAcceptsWelcome) {
            return self.on_formation_refused(from);
        }
        if cluster == 0 || self.identity.cluster != 0 {
            return self.bad_message(Bad::Stranger);
        }
        // A welcomed node stops probing, so no founder would withdraw its earlier refusal.
        if let RoleState::Unformed(formation) = &mut self.role {
            formation.refused_by.clear();
        }
        self.identity.cluster = cluster;
        self.stage_hard_state();
    }

    /// Marks a welcomed node as formed once its log has entries. The hard state is written after them.
    pub(crate) fn maybe_join(&mut self) {
        if !self.identity.formed && self.log.last().index > 0 {
            self.identity = self.identity.form(self.identity.cluster);
            self.stage_hard_state();
            if matches!(self.role, RoleState::Unformed(_)) {
                self.role = RoleState::Follower;
                self.reset_election_timer();
            }
        }
    }

    /// Founders that have not said they are empty.
    pub(crate) fn waiting_for(&self) -> Vec<NodeId> {
        let RoleState::Unformed(formation) = &self.role else { return Vec::new() };
        let founders = self.config.founders.iter().map(|(node, _)| *node);
        founders.filter(|node| *node != self.config.node && !formation.empty.contains_key(node)).collect()
    }
}

/// The entry that forms a cluster. It is byte-for-byte identical on every founder.
fn formation_entry(membership: &Membership) -> Entry {
    Entry::new(1, FORMATION_TERM, EntryKind::Membership, membership.encode())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Append, Boot, Config, Input, Message, Restored};
    use d_engine_core::LogId;

    fn drain(raft: &mut Raft) -> Vec<Action> {
        std::iter::from_fn(|| raft.poll_action()).collect()
    }

    #[test]
    fn a_welcome_overrides_earlier_and_delayed_refusals() {
        let founders = vec![(1, "a:1".into()), (2, "b:1".into()), (3, "c:1".into())];
        let boot = Boot { seed: 1, incarnation: 30, cluster: 0 };
        let config = Config { founders, ..Config::new(3, "c:1") };
        let mut raft = Raft::new(config, Restored::default(), boot, Duration::ZERO).unwrap();
        let mut is_refused_after = |from, body| {
            let message = Message { term: 2, incarnation: 10, group: 0, body };
            raft.handle(Duration::ZERO, Input::Message { from, message });
            raft.status(Duration::ZERO).failure.is_some()
        };
        assert!(is_refused_after(2, Body::FormationRefused));
        assert!(!is_refused_after(1, Body::Welcome { cluster: 7, receiver: 30 }));
        assert!(!is_refused_after(2, Body::FormationRefused));
    }

    #[test]
    fn a_welcomed_node_founds_no_cluster() {
        let founders = vec![(1, "a:1".into()), (2, "b:1".into()), (3, "c:1".into())];
        let boot = Boot { seed: 1, incarnation: 10, cluster: 8 };
        let config = Config { founders, ..Config::new(1, "a:1") };
        let mut raft = Raft::new(config, Restored::default(), boot, Duration::ZERO).unwrap();
        let welcome = Body::Welcome { cluster: 7, receiver: 10 };
        for (from, body) in [(2, Body::FormationEmpty), (4, welcome), (3, Body::FormationEmpty)] {
            let message = Message { term: 0, incarnation: u128::from(from) * 10, group: 0, body };
            raft.handle(Duration::ZERO, Input::Message { from, message });
        }
        assert_eq!(raft.identity.cluster, 7);
        assert!(raft.log.formation().is_none());
    }

    /// Regression test for simulator seed 9599: a node that had applied its first entry restarted without a cluster id.
    #[test]
    fn nothing_is_applied_before_the_directory_durably_belongs_to_a_cluster() {
        let founders = vec![(1, "a:1".into()), (2, "b:1".into())];
        let config = Config { founders, ..Config::new(2, "b:1") };
        let boot = Boot { seed: 1, incarnation: 20, cluster: 0 };
        let mut raft = Raft::new(config, Restored::default(), boot, Duration::ZERO).unwrap();
        let says = |term, body| Input::Message { from: 1, message: Message { term, incarnation: 10, group: 0, body } };
        let writes = |actions: &[Action]| actions.iter().filter(|action| matches!(action, Action::Write(_))).count();
        let applies = |actions: &[Action]| actions.iter().any(|action| matches!(action, Action::Apply { .. }));

        assert_eq!(writes(&drain(&mut raft)), 1, "the incarnation");
        raft.handle(Duration::ZERO, Input::Persisted { seq: 1 });
        let member = |node, incarnation| Member::new(node, incarnation, "a:1", MemberKind::Voter);
        let membership = Membership::new(7, vec![member(1, 10), member(2, 20)], ClusterSettings::new(500, 500, 1));
        raft.handle(Duration::ZERO, says(1, Body::Formation(formation_entry(&membership))));
        assert_eq!(writes(&drain(&mut raft)), 2, "the entry, then the hard state");
        raft.handle(Duration::ZERO, Input::Persisted { seq: 2 });
        let prev = LogId::new(1, 1);
        let append = Append { session: 1, prev, commit: 1, matched: 0, receiver: 0, round: 0, entries: Vec::new() };
        raft.handle(Duration::ZERO, says(2, Body::Append(append)));
        assert!(!applies(&drain(&mut raft)), "the entry is durable, who owns it is not");
        raft.handle(Duration::ZERO, Input::Persisted { seq: 4 });
        assert!(applies(&drain(&mut raft)));
    }
}
