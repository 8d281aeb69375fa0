//! Checks that a leader hears from a quorum, sends to every peer, rejects what it must, and ignores stale responses.

use d_engine_core::{Member, MemberKind, Membership};

use super::Breach;
use super::network::MAX_NODES;
use super::quorum::is_quorum;
use crate::message::{AppendOutcome, AppendReply, Body};
use crate::progress::{Flow, Progress};
use crate::raft::{Raft, RoleState};
use crate::{Answer, Command, Event, Input, Message, NodeId, Role};

/// What a node has sent and received as the leader.
#[derive(Debug, Default)]
pub(super) struct LeaderChecks {
    /// When it last heard from each peer, in true time.
    heard: [u64; MAX_NODES + 1],
    /// When each peer was last sent an AppendEntries, in true time.
    told: [u64; MAX_NODES + 1],
    /// When it last resumed from a pause.
    awake_since: u64,
    /// Rejections of each peer since its last acknowledgement.
    refused: [u32; MAX_NODES + 1],
    /// When its current leadership or configuration began.
    since: u64,
    /// The term in which it was the leader after its last step.
    led: Option<u64>,
    /// Whether it has just handled a timeout.
    is_due: bool,
    /// Proposals that arrived during a leadership transfer.
    must_refuse: Vec<u64>,
}

/// The maximum rejections from one follower before the logs match. Probes skip whole terms, many at a time.
const REFUSALS_MAX: u32 = 20;

/// A follower's progress before a response that must not change it.
pub(super) struct Stale {
    from: NodeId,
    was: (u64, u64, u64),
}

fn progress(raft: &Raft, node: NodeId) -> Option<&Progress> {
    let RoleState::Leader(leader) = &raft.role else { return None };
    leader.peers.get(&node)
}

fn position(progress: &Progress) -> (u64, u64, u64) {
    (progress.session, progress.matched, progress.next)
}

impl LeaderChecks {
    /// Records the start of a new leadership or configuration.
    pub(super) fn begin(&mut self, now: u64) {
        self.since = now;
        self.refused = [0; MAX_NODES + 1];
    }

    /// It has crashed, and is no longer the leader.
    pub(super) fn crash(&mut self) {
        self.led = None;
    }

    /// Records that the node has resumed from a pause.
    pub(super) fn wake_up(&mut self, now: u64) {
        self.awake_since = now;
    }

    /// The node is about to handle `event`.
    pub(super) fn before(&mut self, raft: &Raft, now: u64, event: &Event) -> Option<Stale> {
        match event {
            Event::Input(Input::Message { from, message }) => {
                if let Some(heard) = self.heard.get_mut(*from as usize) {
                    *heard = now;
                }
                let Body::AppendReply(reply) = &message.body else { return None };
                self.count_refusal(raft, *from, message.incarnation, reply);
                let progress = progress(raft, *from).filter(|progress| progress.session != reply.session)?;
                Some(Stale { from: *from, was: position(progress) })
            }
            Event::Input(Input::Timeout) => {
                self.is_due = true;
                None
            }
            Event::Input(Input::Propose { id, .. }) => {
                if matches!(&raft.role, RoleState::Leader(leader) if leader.transfer.is_some_and(|it| it.holds_writes()))
                {
                    self.must_refuse.push(*id);
                }
                None
            }
            _ => None,
        }
    }

    fn count_refusal(&mut self, raft: &Raft, from: NodeId, incarnation: u128, reply: &AppendReply) {
        // Ignore other incarnations with a member's id. They are not members, and reject every probe.
        let is_of_member =
            |progress: &&Progress| progress.session == reply.session && progress.incarnation == incarnation;
        let Some(progress) = progress(raft, from).filter(is_of_member) else { return };
        let Some(refused) = self.refused.get_mut(from as usize) else { return };
        match reply.outcome {
            AppendOutcome::Rejected { prev, .. } if progress.flow == Flow::Probe && prev + 1 == progress.next => {
                *refused += 1;
            }
            AppendOutcome::Accepted { .. } => *refused = 0,
            _ => {}
        }
    }

    /// Checks the node after its step. `limit` is how long it may lead without hearing from a quorum, in true time.
    pub(super) fn after(
        &mut self,
        id: NodeId,
        raft: &Raft,
        commands: &[Command],
        membership: Option<&Membership>,
        now: u64,
        limit: u64,
    ) -> Result<(), Breach> {
        let refused = std::mem::take(&mut self.must_refuse);
        if !refused.is_empty() {
            let takes = |command: &&Command| matches!(command, Command::Answer(Answer::Accepted { id, .. }) if refused.contains(id));
            if let Some(Command::Answer(Answer::Accepted { id: request, at })) = commands.iter().find(takes) {
                let detail = format!("node {id} accepts #{request} at {at} while it hands over");
                return Err(Breach::new("A Leader That Hands Over Takes No Proposals", detail));
            }
        }
        for command in commands {
            if let Command::Send { to, message: Message { body: Body::Append(_), .. } } = command
                && let Some(told) = self.told.get_mut(*to as usize)
            {
                *told = now;
            }
        }
        let led = std::mem::replace(&mut self.led, (raft.role() == Role::Leader).then_some(raft.term));
        let retires = led == Some(raft.term) && raft.role() == Role::Follower && !self.is_due;
        if retires && raft.commit < raft.log.last().index {
            let (commit, last) = (raft.commit, raft.log.last().index);
            let detail = format!("node {id} retires with commit index {commit}, but has taken entries up to {last}");
            return Err(Breach::new("A Removed Leader Commits What It Accepted", detail));
        }
        if let Some(peer) = self.refused.iter().position(|refused| *refused > REFUSALS_MAX) {
            let detail = format!("leader {id} is refused {REFUSALS_MAX} times in a row by node {peer}");
            return Err(Breach::new("Conflicting Terms Are Skipped", detail));
        }
        if !std::mem::take(&mut self.is_due) || raft.role() != Role::Leader || now < self.since + limit {
            return Ok(());
        }
        let members = membership.map_or(&[][..], |membership| &membership.members);
        let is_told = |node: NodeId| self.told[node as usize].max(self.awake_since) + limit >= now;
        // A new learner must hear nothing until the entry that adds it has committed.
        let is_unconfirmed = |member: &Member| {
            let lists = |membership: &Membership| {
                membership.member(member.node).is_some_and(|listed| listed.incarnation == member.incarnation)
            };
            member.kind == MemberKind::Learner
                && !raft.log.possible_memberships(raft.commit).all(|(_, membership)| lists(membership))
        };
        let is_neglected = |member: &&Member| member.node != id && !is_told(member.node) && !is_unconfirmed(member);
        if let Some(member) = members.iter().find(is_neglected) {
            let detail = format!("leader {id} has sent nothing to node {} for {} ms", member.node, limit / 1000);
            return Err(Breach::new("Leaders Are Never Silent", detail));
        }
        let is_heard = |node: NodeId, _| node == id || self.heard[node as usize] + limit >= now;
        if membership.is_none_or(|membership| is_quorum(membership, is_heard)) {
            return Ok(());
        }
        let detail = format!("node {id} has led for {} ms without an answer of a quorum", limit / 1000);
        Err(Breach::new("A Leader Hears A Quorum", detail))
    }
}

impl Stale {
    /// Checks that a response from an older session has not changed the progress.
    pub(super) fn check(self, id: NodeId, raft: &Raft) -> Result<(), Breach> {
        match progress(raft, self.from).map(position) {
            Some(is) if is != self.was => {
                let detail =
                    format!("node {id} moves from {:?} to {is:?} for node {} by an old answer", self.was, self.from);
                Err(Breach::new("Answers Of Older Streams Are Ignored", detail))
            }
            _ => Ok(()),
        }
    }
}
