//! One node: the core, its disk, and how they react to an event.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use d_engine_core::{
    ClusterSettings, Entry, EntryKind, HardState, Identity, LogSummary, Member, MemberKind, Membership,
};

use super::canonical::{Numbering, incarnation};
use super::envelope::Envelope;
use super::store::Renumber;
use super::{Bounds, NOW, laws};
use crate::raft::RoleState;
use crate::reconfigure::Transfer;
use crate::simulator::Breach;
use crate::{Action, Answer, Body, Boot, Config, Input, Message, NodeId, Raft, Restored, Role, Write};

const CLUSTER: u128 = 1;
const BOOT: Boot = Boot { seed: 0, incarnation: 0, cluster: 0 };
/// The request ids.
const PROPOSAL: u64 = 0;
const TRANSFER: u64 = 1;

/// A core and its disk.
#[derive(Debug, Clone)]
pub(super) struct Replica {
    pub(super) raft: Raft,
    /// The state that survives a power loss.
    pub(super) hard_state: HardState,
    pub(super) durable: Vec<Entry>,
    /// Writes that the core has issued but that are not durable yet, in order.
    pub(super) pending: VecDeque<Write>,
    /// The log, including pending writes.
    pub(super) visible: Vec<Entry>,
    /// The current pass of a transfer's target has taken too long to count as quick.
    pub(super) is_pass_slow: bool,
    /// The entries that it lost when it returned to a copy. Their acknowledgements still count.
    pub(super) lost: Vec<Entry>,
    /// How often it has started as a copy. This is the nonce of its requests.
    pub(super) starts_as_copy: u64,
}

/// An event at a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Event {
    /// The message with this number arrives.
    Arrive(u32),
    /// The election timer fires, and the node wins its pre-vote.
    Campaign,
    /// The election timer fires, and the node only forgets its leader.
    LoseLeader,
    /// A leader's timer fires.
    Heartbeat,
    /// A leader's timer fires, and no follower has responded for an election timeout.
    LoseQuorum,
    /// The node learns of a newer term from a response.
    Learn(u64),
    /// A client proposes the command with this number.
    Propose(u8),
    /// An operator asks a leader to hand over to this node.
    Transfer(NodeId),
    /// Time passes while the target of a transfer catches up.
    SlowPass,
    /// The deadline of a transfer passes.
    AbandonTransfer,
    /// The disk completes the next write.
    Persist,
    /// The node loses power and restarts. This many of its unsynced steps have reached the disk.
    Crash(u8),
    /// The node restarts on a copy of its disk that has this many entries, the term of the last one, and no vote.
    Restore(u8),
    /// The timer of a node in doubt fires, and it asks for last entries.
    Ask,
}

/// A step of a write. Power may be lost between any two steps.
enum Step<'a> {
    HardState(HardState),
    Truncate(u64),
    Append(&'a [Entry]),
}

impl Replica {
    /// A voter in a newly formed cluster.
    pub(super) fn formed(node: NodeId, bounds: &Bounds) -> Result<Self, Breach> {
        let members =
            (1..=bounds.nodes).map(|node| Member::new(node, incarnation(node), "", MemberKind::Voter)).collect();
        let membership = Membership::new(CLUSTER, members, ClusterSettings::new(500, 500, 1));
        let identity = Identity::unformed(node, incarnation(node)).form(CLUSTER);
        let hard_state = HardState::new(1, None, Some(identity));
        let durable = vec![Entry::new(1, 1, EntryKind::Membership, membership.encode())];
        Self::start(config(node, bounds), hard_state, durable)
    }

    /// Starts a node from the contents of its disk. The state machine starts empty, as in Figure 2.
    fn start(config: Config, hard_state: HardState, durable: Vec<Entry>) -> Result<Self, Breach> {
        let refused =
            |error: String| Breach::new("An Honest Disk Is Accepted", format!("node {}: {error}", config.node));
        let mut log = LogSummary::new(Default::default());
        for entry in &durable {
            log.push(entry).map_err(|error| refused(error.to_string()))?;
        }
        let restored = Restored { hard_state: Some(hard_state), log, ..Restored::default() };
        let raft = Raft::new(config.clone(), restored, BOOT, NOW).map_err(|error| refused(error.to_string()))?;
        let mut replica = Self {
            raft,
            hard_state,
            visible: durable.clone(),
            durable,
            pending: VecDeque::new(),
            is_pass_slow: false,
            lost: Vec::new(),
            starts_as_copy: 0,
        };
        replica.raft.forget();
        Ok(replica)
    }

    pub(super) fn node(&self) -> NodeId {
        self.raft.config.node
    }

    pub(super) fn leads(&self) -> Option<u64> {
        (self.raft.role() == Role::Leader).then_some(self.raft.term)
    }

    pub(super) fn transfer(&self) -> Option<Transfer> {
        if let RoleState::Leader(leader) = &self.raft.role { leader.transfer } else { None }
    }

    /// The index that the target of a transfer must reach in its current pass.
    pub(super) fn goal(&self) -> Option<u64> {
        self.transfer()?.goal()
    }

    /// The number of entries that a leader has appended after its first no-op.
    pub(super) fn appended(&self) -> u64 {
        if let RoleState::Leader(leader) = &self.raft.role { self.raft.log.last().index - leader.noop } else { 0 }
    }

    /// Whether its disk has pending writes.
    pub(super) fn lags(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The number of steps that a power loss may discard.
    pub(super) fn unsynced_steps(&self) -> u8 {
        self.pending.iter().map(|write| steps(write).len() as u8).sum()
    }

    /// The events that the node can generate itself. The search adds crashes and commands.
    pub(super) fn own_events(&self, bounds: &Bounds) -> Vec<Event> {
        let mut events = Vec::new();
        match &self.raft.role {
            RoleState::Leader(_) => events.extend([Event::Heartbeat, Event::LoseQuorum]),
            RoleState::Follower | RoleState::Candidate(_) | RoleState::PreCandidate(_) => {
                if self.raft.doubt.is_some() {
                    events.push(Event::Ask);
                } else if self.raft.term < 1 + bounds.terms {
                    events.push(Event::Campaign);
                }
                if self.raft.leader.is_some() || matches!(self.raft.role, RoleState::Candidate(_)) {
                    events.push(Event::LoseLeader);
                }
            }
            RoleState::Failed(_) | RoleState::Unformed(_) => {}
        }
        if self.transfer().is_some() {
            events.push(Event::AbandonTransfer);
        }
        if self.goal().is_some() && !self.is_pass_slow {
            events.push(Event::SlowPass);
        }
        if self.lags() {
            events.push(Event::Persist);
        }
        events
    }

    /// The node's state after an event, and the messages that it sends. A panic is a violation.
    ///
    /// If `syncs` is set, the disk completes all writes before anything else happens.
    pub(super) fn after(
        &self,
        event: Event,
        arrives: Option<&Envelope>,
        syncs: bool,
        strict: bool,
    ) -> Result<Reaction, Breach> {
        let result = catch_unwind(AssertUnwindSafe(|| self.react(event, arrives, syncs, strict)));
        result.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(Breach::new("No Panic", format!("node {}: {}", self.node(), text.unwrap_or_default())))
        })
    }

    fn react(&self, event: Event, arrives: Option<&Envelope>, syncs: bool, strict: bool) -> Result<Reaction, Breach> {
        let commit = self.raft.commit;
        let mut reaction =
            Reaction { replica: self.clone(), sent: Vec::new(), is_accepted: false, transfer_answers: 0 };
        let next = &mut reaction.replica;
        match (event, arrives) {
            (Event::Arrive(_), Some(envelope)) => next.receive(envelope),
            (Event::Arrive(_), None) => {}
            (Event::LoseLeader | Event::Heartbeat | Event::Ask, _) => next.raft.handle(NOW, Input::Timeout),
            (Event::Learn(term), _) => next.hear_of(term),
            (Event::Campaign, _) => next.win_pre_vote(),
            (Event::LoseQuorum, _) => {
                let late = next.raft.config.election_timeout_max * 2;
                next.raft.handle(late, Input::Timeout);
            }
            (Event::Propose(number), _) => {
                let command = Bytes::from(vec![0; usize::from(number) + 1]);
                next.raft.handle(NOW, Input::Propose { id: PROPOSAL, command });
            }
            (Event::Transfer(to), _) => next.raft.handle(NOW, Input::Transfer { id: TRANSFER, to }),
            (Event::SlowPass, _) => next.is_pass_slow = true,
            (Event::AbandonTransfer, _) => {
                next.raft.handle(self.transfer().map_or(NOW, |it| it.until()), Input::Timeout)
            }
            (Event::Persist, _) => next.persist()?,
            (Event::Crash(survive), _) => *next = next.crash(survive)?,
            (Event::Restore(entries), _) => *next = next.restore(entries)?,
        }
        reaction.settle(commit, strict)?;
        while syncs && !reaction.replica.pending.is_empty() {
            reaction.replica.persist()?;
            reaction.settle(commit, strict)?;
        }
        if !matches!(event, Event::Crash(_) | Event::Restore(_)) {
            laws::one_life(self, &reaction.replica)?;
            laws::transferring(self, event, &reaction)?;
        }
        reaction.replica.is_pass_slow &= reaction.replica.goal() == self.goal();
        if strict {
            laws::disk_speaks_first(&reaction.replica)?;
        }
        let base = reaction.replica.raft.forget();
        reaction.replica.pending.iter_mut().for_each(|write| write.seq -= base);
        Ok(reaction)
    }

    fn receive(&mut self, Envelope { from, message, .. }: &Envelope) {
        // A follower in a search forgets its leader and its session. A TimeoutNow that it would reject is like a lost one.
        if let Body::TimeoutNow { session } = message.body
            && message.term == self.raft.term
            && self.raft.role() == Role::Follower
        {
            self.raft.leader = Some(*from);
            self.raft.leader_session = session;
        }
        let now = if self.is_pass_slow { self.raft.config.election_timeout_min } else { NOW };
        self.raft.handle(now, Input::Message { from: *from, message: message.clone() });
    }

    /// Fires the election timer and grants the pre-votes. Pre-votes are not binding (§9.6), so the search may choose
    /// the result.
    fn win_pre_vote(&mut self) {
        self.raft.handle(NOW, Input::Timeout);
        let others = self.raft.others();
        for from in others {
            if !matches!(self.raft.role, RoleState::PreCandidate(_)) {
                return;
            }
            let body = Body::PreVoteReply { round: self.raft.pre_vote_round, granted: true };
            let message = Message { term: self.raft.term, incarnation: incarnation(from), group: 0, body };
            self.raft.handle(NOW, Input::Message { from, message });
        }
    }

    /// Any response in `term` would do. A vote refusal has no other effect.
    fn hear_of(&mut self, term: u64) {
        let Some(from) = self.raft.others().first().copied() else { return };
        let message =
            Message { term, incarnation: incarnation(from), group: 0, body: Body::VoteReply { granted: false } };
        self.raft.handle(NOW, Input::Message { from, message });
    }

    /// Makes the next write durable, and reports it to the core.
    fn persist(&mut self) -> Result<(), Breach> {
        let Some(write) = self.pending.pop_front() else { return Ok(()) };
        for step in steps(&write) {
            self.perform(step)?;
        }
        self.raft.handle(NOW, Input::Persisted { seq: write.seq });
        Ok(())
    }

    fn crash(&self, survive: u8) -> Result<Self, Breach> {
        let mut disk = self.clone();
        let pending = std::mem::take(&mut disk.pending);
        for step in pending.iter().flat_map(steps).take(usize::from(survive)) {
            disk.perform(step)?;
        }
        disk.restart(self.raft.doubt.is_some())
    }

    fn restore(&self, entries: u8) -> Result<Self, Breach> {
        let mut disk = self.clone();
        disk.lost = disk.durable.split_off(usize::from(entries));
        let term = disk.durable.last().map_or(0, |entry| entry.term);
        disk.hard_state = HardState::new(term, None, self.hard_state.identity);
        disk.restart(true)
    }

    fn restart(self, is_copy: bool) -> Result<Self, Breach> {
        let mut next = Self::start(self.raft.config, self.hard_state, self.durable)?;
        next.lost = self.lost;
        if is_copy {
            next.starts_as_copy = self.starts_as_copy + 1;
            next.raft.pre_vote_round = next.starts_as_copy;
            next.raft.handle(NOW, Input::Copy);
        }
        Ok(next)
    }

    fn perform(&mut self, step: Step<'_>) -> Result<(), Breach> {
        match step {
            Step::HardState(state) => {
                laws::never_goes_back(self.node(), &self.hard_state, &state)?;
                self.hard_state = state;
                Ok(())
            }
            Step::Truncate(from) => {
                self.durable.truncate(from as usize - 1);
                Ok(())
            }
            Step::Append(entries) => append(&mut self.durable, entries),
        }
    }

    /// Applies a newly issued write to the visible log.
    fn show(&mut self, write: &Write, commit: u64) -> Result<(), Breach> {
        if let Some(from) = write.replace_from.filter(|from| *from <= self.visible.len() as u64) {
            laws::may_truncate(&self.raft, commit, from)?;
            self.visible.truncate(from as usize - 1);
        }
        append(&mut self.visible, &write.entries)
    }
}

/// A node's new state, and the messages that it sends.
#[derive(Debug)]
pub(super) struct Reaction {
    pub(super) replica: Replica,
    pub(super) sent: Vec<Envelope>,
    /// Whether the node has accepted a proposal.
    pub(super) is_accepted: bool,
    pub(super) transfer_answers: u8,
}

impl Reaction {
    /// Performs the core's actions, and applies entries immediately. `commit` is the commit index before the event.
    fn settle(&mut self, commit: u64, strict: bool) -> Result<(), Breach> {
        while let Some(action) = self.replica.raft.poll_action() {
            match action {
                Action::Write(write) => {
                    self.replica.show(&write, commit)?;
                    self.replica.pending.push_back(write);
                }
                // A formed node ignores a welcome, and the pre-votes have already been granted.
                Action::Send { message: Message { body: Body::Welcome { .. } | Body::PreVote { .. }, .. }, .. } => {}
                Action::Send { to, message } => self.send(to, message, strict)?,
                Action::SendEntries { to, term, mut append, entries_term, last } => {
                    let (first, visible) = (append.prev.index as usize, &self.replica.visible);
                    append.entries = visible.get(first..last as usize).map(<[_]>::to_vec).unwrap_or_default();
                    if append.end() != last || append.entries.iter().any(|entry| entry.term != entries_term) {
                        let detail = format!("node {} is to send entries {}..={last}", self.replica.node(), first + 1);
                        return Err(Breach::new("Core And Log Agree", detail));
                    }
                    let incarnation = self.replica.raft.incarnation();
                    self.send(to, Message { term, incarnation, group: 0, body: Body::Append(append) }, strict)?;
                }
                Action::Apply { up_to } => {
                    if up_to > self.replica.durable.len() as u64 || up_to > self.replica.raft.commit {
                        let detail = format!("node {} applies up to {up_to}", self.replica.node());
                        return Err(Breach::new("Applied ≤ Persisted And Committed", detail));
                    }
                    self.replica.raft.handle(NOW, Input::Applied { index: up_to });
                }
                Action::Answer(Answer::Accepted { id: PROPOSAL, .. }) => self.is_accepted = true,
                Action::Answer(Answer::Rejected { id: PROPOSAL, .. }) => {}
                Action::Answer(Answer::Rejected { id: TRANSFER, .. } | Answer::Transferred { id: TRANSFER }) => {
                    self.transfer_answers += 1
                }
                Action::ClearDoubt if self.replica.starts_as_copy > 0 => {}
                Action::Answer(_) | Action::Snapshot(_) | Action::ClearDoubt => {
                    let detail = format!("node {} wants {action:?}, which nobody asked for", self.replica.node());
                    return Err(Breach::new("Nothing Comes From Nothing", detail));
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, to: NodeId, mut message: Message, strict: bool) -> Result<(), Breach> {
        if strict {
            laws::sending(&self.replica, to, &message)?;
        }
        if let Body::Append(append) = &mut message.body {
            // The laws check the receiver's disk directly, so the match index is not needed.
            append.matched = 0;
        }
        self.sent.push(Envelope { from: self.replica.node(), to, message });
        Ok(())
    }
}

impl Renumber for Replica {
    fn renumber(&mut self, names: &Numbering) {
        self.raft.renumber(names);
        self.hard_state = names.hard_state(self.hard_state);
        for state in self.pending.iter_mut().filter_map(|write| write.hard_state.as_mut()) {
            *state = names.hard_state(*state);
        }
    }
}

fn config(node: NodeId, bounds: &Bounds) -> Config {
    let config = Config::new(node, "");
    #[cfg(feature = "mutants")]
    let config = Config { mutant: bounds.mutant, ..config };
    #[cfg(not(feature = "mutants"))]
    let _ = bounds;
    config
}

fn steps(write: &Write) -> Vec<Step<'_>> {
    let hard_state = write.hard_state.map(Step::HardState);
    let truncate = write.replace_from.map(Step::Truncate);
    let append = (!write.entries.is_empty()).then_some(Step::Append(&write.entries));
    [hard_state, truncate, append].into_iter().flatten().collect()
}

fn append(log: &mut Vec<Entry>, entries: &[Entry]) -> Result<(), Breach> {
    for entry in entries {
        if entry.index != log.len() as u64 + 1 {
            let detail = format!("entry {} is to follow {} entries", entry.id(), log.len());
            return Err(Breach::new("Writes Are Contiguous", detail));
        }
        log.push(entry.clone());
    }
    Ok(())
}
