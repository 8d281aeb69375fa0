//! Quorums and configurations for the checks. This deliberately shares no code with the core.

use std::collections::BTreeMap;
use std::sync::Arc;

use d_engine_core::{Entry, EntryKind, LogId, MemberKind, Membership};

use super::Breach;
use super::checks::Checks;
use super::disk::Log;
use super::node::Node;
use super::report::roll;
use super::snapshots::Snapshot;
use crate::{Driver, NodeId};

/// The committed configurations, and the logs of wiped disks.
#[derive(Debug, Clone, Default)]
pub(super) struct Configurations {
    /// The committed configurations, by index.
    chosen: Vec<(u64, Arc<Membership>)>,
    /// The logs that were wiped, lost their tail or were replaced by a copy, by incarnation. Their earlier acknowledgements still count.
    graves: BTreeMap<u128, Vec<Log>>,
}

impl Configurations {
    pub(super) fn choose(&mut self, entry: &Entry) -> Result<(), Breach> {
        if entry.kind != EntryKind::Membership {
            return Ok(());
        }
        let membership = Membership::decode(&entry.data)
            .map_err(|error| Breach::new("Memberships Are Readable", error.to_string()))?;
        if let Some((_, earlier)) = self.chosen.last() {
            one_step(entry.id(), earlier, &membership)?;
        }
        self.chosen.push((entry.index, Arc::new(membership)));
        Ok(())
    }

    /// The committed configuration as of `index`.
    pub(super) fn as_of(&self, index: u64) -> Option<&Arc<Membership>> {
        let count = self.chosen.partition_point(|(at, _)| *at <= index);
        self.chosen[..count].last().map(|(_, membership)| membership)
    }

    /// The committed configuration as of `index`, and all later ones.
    pub(super) fn since(&self, index: u64) -> impl Iterator<Item = &Arc<Membership>> {
        let count = self.chosen.partition_point(|(at, _)| *at <= index);
        self.chosen[count.saturating_sub(1)..].iter().map(|(_, membership)| membership)
    }

    /// The committed configuration at exactly `index`.
    pub(super) fn at(&self, index: u64) -> Option<&Membership> {
        let found = self.chosen.binary_search_by_key(&index, |(at, _)| *at).ok()?;
        Some(&self.chosen[found].1)
    }

    /// The index of the newest committed configuration.
    pub(super) fn newest_index(&self) -> u64 {
        self.chosen.last().map_or(0, |(index, _)| *index)
    }

    /// The newest committed configuration.
    pub(super) fn newest(&self) -> Option<&Arc<Membership>> {
        self.chosen.last().map(|(_, membership)| membership)
    }

    /// The configuration in force for a node with this log.
    pub(super) fn in_force<'a>(&'a self, log: &'a Log) -> Option<&'a Arc<Membership>> {
        log.membership().or_else(|| self.as_of(log.purged().index))
    }

    pub(super) fn bury(&mut self, incarnation: u128, log: Log) {
        self.graves.entry(incarnation).or_default().push(log);
    }
}

/// Checks that at most one voter changes between committed configurations, or that the halves of a joint configuration
/// match its neighbours.
fn one_step(id: LogId, from: &Membership, to: &Membership) -> Result<(), Breach> {
    use MemberKind::{Demoting, Joining, Leaving, Voter};
    let half = |membership: &Membership, kinds: &[MemberKind]| {
        let members = membership.members.iter().filter(|member| kinds.contains(&member.kind));
        members.map(|member| (member.node, member.incarnation)).collect::<Vec<_>>()
    };
    let (new, old) = (&[Voter, Joining][..], &[Voter, Leaving, Demoting][..]);
    let is_safe = match (from.is_joint(), to.is_joint()) {
        (false, false) => {
            let (a, b) = (half(from, new), half(to, new));
            a.iter().filter(|v| !b.contains(v)).count() + b.iter().filter(|v| !a.contains(v)).count() <= 1
        }
        (false, true) => half(from, new) == half(to, old),
        (true, false) => half(from, new) == half(to, new),
        (true, true) => false,
    };
    if !is_safe || from.cluster != to.cluster || to.settings.feature_level < from.settings.feature_level {
        let detail = format!(
            "the configuration of entry {id} does not follow from the one before it: {}; {}",
            roll(from),
            roll(to)
        );
        return Err(Breach::new("Configurations Overlap", detail));
    }
    Ok(())
}

/// For each half of the configuration, the number of voters and how many of them satisfy `holds`.
fn halves(membership: &Membership, holds: impl Fn(NodeId, u128) -> bool) -> Vec<(usize, usize)> {
    use MemberKind::{Demoting, Joining, Leaving, Voter};
    let count = |kinds: &[MemberKind]| {
        let voters: Vec<_> = membership.members.iter().filter(|member| kinds.contains(&member.kind)).collect();
        (voters.len(), voters.iter().filter(|member| holds(member.node, member.incarnation)).count())
    };
    let mut halves = vec![count(&[Voter, Joining])];
    if membership.is_joint() {
        halves.push(count(&[Voter, Leaving, Demoting]));
    }
    halves
}

/// Whether majorities of both halves satisfy `holds`.
pub(super) fn is_quorum(membership: &Membership, holds: impl Fn(NodeId, u128) -> bool) -> bool {
    halves(membership, holds).into_iter().all(|(voters, holders)| holders * 2 > voters)
}

impl Checks {
    /// Checks that entry `id` is durable on majorities of both halves, counting only the incarnations in the
    /// membership.
    pub(super) fn durable_quorum(
        &self,
        by: NodeId,
        id: LogId,
        membership: &Membership,
        nodes: &[Node],
    ) -> Result<(), Breach> {
        let holds = |node: NodeId, incarnation: u128| {
            let there = nodes.get(node as usize - 1).filter(|node| node.incarnation() == Some(incarnation));
            let mut lost = self.configurations.graves.get(&incarnation).into_iter().flatten();
            there.is_some_and(|node| node.secures(id)) || lost.any(|log| log.holds(id))
        };
        for (voters, holders) in halves(membership, holds) {
            if holders * 2 <= voters {
                let detail = format!("node {by} commits {id}, which {holders} of {voters} voters hold on disk");
                return Err(Breach::new("Commits Need A Durable Quorum", detail));
            }
        }
        Ok(())
    }

    /// Checks that majorities of both halves voted for a new leader.
    pub(super) fn elected(&self, node: &Node, term: u64) -> Result<(), Breach> {
        let Some(membership) = self.configurations.in_force(&node.disk.visible) else { return Ok(()) };
        let gave =
            |voter: NodeId, incarnation: u128| voter == node.id || self.has_voted(term, voter, incarnation, node.id);
        if is_quorum(membership, gave) {
            return Ok(());
        }
        let detail =
            format!("node {} leads term {term} without the votes of a quorum of {}", node.id, roll(membership));
        Err(Breach::new("Leaders Are Elected By A Quorum", detail))
    }

    /// Checks that a node's core uses the configuration in its log.
    pub(super) fn configured(&self, node: &Node) -> Result<(), Breach> {
        let core = node.driver.as_ref().and_then(|driver| driver.raft().membership());
        let log = self.configurations.in_force(&node.disk.visible).map(|membership| &**membership);
        if core == log {
            return Ok(());
        }
        let named = |membership: Option<&Membership>| membership.map_or("nobody".to_owned(), roll);
        let detail = format!("node {} follows {}; its log says {}", node.id, named(core), named(log));
        Err(Breach::new("The Newest Configuration In The Log Counts", detail))
    }

    /// Checks that a configuration keeps its index across a restart, because a change request names its base by index.
    /// A configuration from a leader's snapshot has the index of the snapshot's last entry.
    pub(super) fn keeps_index(&self, node: &Node, driver: &Driver) -> Result<(), Breach> {
        let shelved = node.shelf.newest.as_ref().map(|snapshot| snapshot.configured_at);
        let log = &node.disk.durable;
        // Ignore an entry that never reached the disk.
        let was_kept = |index: u64| {
            let entry = index.checked_sub(log.purged().index + 1).map(|place| log.entries().get(place as usize));
            entry.is_none_or(|entry| entry.is_some_and(|entry| entry.kind == EntryKind::Membership))
        };
        match (&node.configured_at, driver.raft().newest_membership()) {
            (Some((was, earlier)), Some((is, membership)))
                if earlier == membership && *was != is && shelved != Some(is) && was_kept(*was) && self.strict =>
            {
                let detail = format!("node {} calls its configuration entry {is}; it was entry {was}", node.id);
                Err(Breach::new("A Configuration Keeps Its Index", detail))
            }
            _ => Ok(()),
        }
    }

    /// Checks that no member is required to support a higher feature level than it does.
    pub(super) fn feature_levels(&self, node: &Node, nodes: &[Node]) -> Result<(), Breach> {
        let Some(membership) = node.disk.visible.membership() else { return Ok(()) };
        let level = membership.settings.feature_level;
        let committed = self.configurations.newest().map_or(1, |newest| newest.settings.feature_level);
        if level <= committed {
            return Ok(());
        }
        let lacks = |member: &&d_engine_core::Member| {
            nodes
                .get(member.node as usize - 1)
                .is_some_and(|node| node.incarnation() == Some(member.incarnation) && node.config.feature_level < level)
        };
        match membership.members.iter().find(lacks) {
            Some(member) => {
                let detail =
                    format!("the cluster is at level {level}, which member {} does not understand", member.node);
                Err(Breach::new("Every Member Understands The Feature Level", detail))
            }
            None => Ok(()),
        }
    }

    /// Checks a snapshot that a state machine is about to install.
    pub(super) fn installing(&mut self, node: NodeId, applied: u64, snapshot: &Snapshot) -> Result<(), Breach> {
        let at = snapshot.at;
        if at.index <= applied {
            let detail = format!("node {node} installs {at} over a state that has applied {applied}");
            return Err(Breach::new("Snapshots Only Move On", detail));
        }
        let is_chosen = self.chosen().get(at.index as usize - 1).is_some_and(|entry| entry.id() == at);
        let is_whole = is_chosen
            && super::node::Machine::replay(&self.chosen()[..at.index as usize]).written == snapshot.written
            && self.configurations.as_of(at.index) == Some(&snapshot.membership);
        if !is_whole {
            let detail = format!("node {node} installs snapshot {at}, which is not the state after that entry");
            return Err(Breach::new("State Machine Safety", detail));
        }
        self.installed += 1;
        Ok(())
    }

    /// The id of a committed entry.
    pub(super) fn id_of(&self, index: u64) -> LogId {
        (index as usize).checked_sub(1).and_then(|at| self.chosen().get(at)).map_or(LogId::default(), Entry::id)
    }

    /// The configuration at `index` in the committed log.
    pub(super) fn configuration_at(&self, index: u64) -> Option<&Membership> {
        self.configurations.at(index)
    }
}
