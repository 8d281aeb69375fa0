//! Permanently lost nodes: dead, or with a disk that accepts no more entries. A majority of the voters always remains.

use d_engine_core::Membership;

use super::Breach;
use super::faults::{Fault, log_uniform};
use super::node::Node;
use super::quorum::is_quorum;
use super::schedule::Scheduled;
use super::trace::What;
use super::world::World;
use crate::{Event, Input, NodeId, Role};

/// How a node was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// It never starts again.
    Dead,
    /// Its disk completes nothing.
    Hung,
    /// Its disk has no space for entries.
    Full,
}

impl World {
    /// Possibly schedules the permanent loss of a node.
    pub(super) fn maybe_lose_soon(&mut self, node: Option<NodeId>, one_in: u8, within: u64) {
        if !self.extremes.loses_nodes || self.is_settling || self.rng.u8(..one_in) != 0 {
            return;
        }
        let after = log_uniform(&mut self.rng, 100.0, within.max(200) as f64) as u64;
        self.schedule(after, Scheduled::Lose { node });
    }

    /// Loses a node permanently, if the remaining voters can continue without it.
    pub(super) fn lose(&mut self, node: Option<NodeId>) -> Result<(), Breach> {
        let victim = node.unwrap_or_else(|| self.draw_victim());
        let loss = [Loss::Dead, Loss::Dead, Loss::Hung, Loss::Full][self.rng.usize(..4)];
        let fault = if loss == Loss::Dead { Fault::Death } else { Fault::DiskDeath };
        if self.is_settling || !self.may_lose(victim) || !self.occurs(fault) {
            return Ok(());
        }
        self.faults.add(fault);
        self.trace.note(victim, What::Injected(fault), &[]);
        self.node_mut(victim).loss = Some(loss);
        if loss == Loss::Dead {
            return self.crash_node(victim, None);
        }
        self.keep_lost(victim);
        Ok(())
    }

    /// Keeps a lost disk stalled or full, whatever happens to its node.
    pub(super) fn keep_lost(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        match node.loss {
            Some(Loss::Hung) => node.disk.stalled = true,
            Some(Loss::Full) => node.disk.fill(),
            Some(Loss::Dead) | None => {}
        }
    }

    /// Whether every configuration that may still be in use keeps a majority of healthy voters without `lost`,
    /// including a formed one that can tell the others which cluster they belong to.
    pub(super) fn may_lose(&self, lost: NodeId) -> bool {
        // These requests may lead to configurations that are not in any log yet.
        let is_asked = |event: &Event| matches!(event, Event::Input(Input::ChangeMembership { .. }));
        let is_changing = |node: &Node| {
            let holds = node.driver.as_ref().is_some_and(|driver| driver.raft().is_holding_change());
            holds || node.inbox.iter().any(is_asked)
        };
        if self.node(lost).loss.is_some() || self.nodes.iter().any(is_changing) {
            return false;
        }
        let mut possible = self.possible_configurations().peekable();
        possible.peek().is_some()
            && possible.all(|membership| {
                let stays = |node: NodeId, incarnation| node != lost && self.is_healthy(node, incarnation);
                let is_formed = |node: NodeId| {
                    let disk = &self.node(node).disk;
                    disk.durable.last().index > 0
                        && disk.hard_state.and_then(|state| state.identity).is_some_and(|identity| identity.formed)
                };
                let mut voters = membership.members.iter().filter(|member| membership.is_voter(member.node));
                is_quorum(membership, stays) && voters.any(|m| stays(m.node, m.incarnation) && is_formed(m.node))
            })
    }

    /// Whether this incarnation exists, and is neither lost nor damaged.
    pub(super) fn is_healthy(&self, node: NodeId, incarnation: u128) -> bool {
        let found = self.nodes.get((node as usize).wrapping_sub(1));
        found.is_some_and(|node| node.loss.is_none() && !node.is_damaged() && node.incarnation() == Some(incarnation))
    }

    /// Whether a change would promote a lost node that has never stored an entry. The leader must reject it.
    pub(super) fn promotes_the_empty(&self, current: &Membership, target: &Membership) -> bool {
        target.voters().filter(|node| !current.is_voter(*node)).any(|node| {
            let (member, node) = (target.member(node), self.node(node));
            let is_there = member.is_some_and(|member| node.incarnation() == Some(member.incarnation));
            is_there && node.loss.is_some() && node.disk.durable.last().index == 0
        })
    }

    /// Describes the liveness violation of a cluster that makes no progress although the faults have stopped.
    pub(super) fn standstill(&self, what: &'static str, seconds: u64) -> Breach {
        let healthy = self.members().into_iter().filter(|node| self.node(*node).loss.is_none()).collect::<Vec<_>>();
        let leader = self.leader().filter(|leader| healthy.contains(leader)).and_then(|leader| self.status(leader));
        let property = match leader {
            None => "A Living Majority Gets A Leader",
            Some(status) if status.commit < status.last.index => "A Living Majority Commits",
            Some(_) => what,
        };
        let lost = |node: &Node| node.loss.map(|loss| format!("{} ({loss:?})", node.id));
        let lost: Vec<_> = self.nodes.iter().filter_map(lost).collect();
        let lost = if lost.is_empty() { "nobody".to_owned() } else { lost.join(", ") };
        let alive: Vec<_> = healthy.iter().map(|node| self.describe(*node)).collect();
        Breach::new(
            property,
            format!("not within {seconds} s without faults; lost: {lost}; alive: {}", alive.join("; ")),
        )
    }

    /// Summarises a member's role, log, settings and configuration.
    fn describe(&self, id: NodeId) -> String {
        let Some(status) = self.status(id) else { return format!("node {id} is down") };
        let config = &self.node(id).config;
        let role = if status.role == Role::Leader { "leads".to_owned() } else { format!("{:?}", status.role) };
        format!(
            "node {id}: {role}, term {}, log {}, commit {}, election timeouts {} to {} ms, voters {:?}",
            status.term,
            status.last,
            status.commit,
            config.election_timeout_min.as_millis(),
            config.election_timeout_max.as_millis(),
            status.membership.voters().collect::<Vec<_>>()
        )
    }
}
