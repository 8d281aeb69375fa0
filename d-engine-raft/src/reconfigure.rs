//! The leader's side of membership changes and of leadership transfer (§3.10, §4).

use std::time::Duration;

use bytes::Bytes;
use d_engine_core::{EntryKind, Member, Membership};

use crate::change::{ChangeError, first_step, leave_joint};
use crate::progress::Flow;
use crate::raft::{Raft, RoleState};
use crate::status::Bad;
use crate::{Answer, Body, Change, Mutant, NodeId, Rejection};

/// How many entries a learner may lag when it is promoted, unless all of them are already in flight. It is small enough
/// that the new voter barely delays commits.
const CATCH_UP_ENTRIES: u64 = 1 << 12;
const NOT_A_VOTER: &str = "the target node is not a voter in this cluster";

/// A membership change whose final configuration has not committed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingChange {
    id: u64,
    /// The index of its latest configuration.
    index: u64,
}

/// A membership change that waits for its new voter to acknowledge another entry.
#[derive(Debug, Clone)]
pub(crate) struct HeldChange {
    id: u64,
    base: Option<u64>,
    change: Change,
    /// When to give up.
    until: Duration,
}

/// A leadership transfer in progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Transfer {
    /// The request id, or `None` if the leader started the transfer because its disk is full or slow.
    id: Option<u64>,
    pub(crate) to: NodeId,
    until: Duration,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Writes continue until the target shows that it is running and keeps up.
    CatchingUp {
        /// A confirmation round that started with the request. The target must echo it.
        round: u64,
        /// The end of the log at the time `since`.
        goal: u64,
        since: Duration,
    },
    /// Writes are held until the target has the whole log.
    Draining,
    /// TimeoutNow has been sent.
    Sent,
}

impl Transfer {
    pub(crate) fn holds_writes(&self) -> bool {
        !matches!(self.stage, Stage::CatchingUp { .. })
    }

    /// When to give up.
    pub(crate) fn until(&self) -> Duration {
        self.until
    }

    /// The index that ends the current pass, while the target is catching up.
    #[cfg(feature = "simulator")]
    pub(crate) fn goal(&self) -> Option<u64> {
        if let Stage::CatchingUp { goal, .. } = self.stage { Some(goal) } else { None }
    }

    /// Sets the times as if the current stage had begun at time zero.
    #[cfg(feature = "simulator")]
    pub(crate) fn forget_times(&mut self, timeout: Duration) {
        self.until = timeout;
        if let Stage::CatchingUp { since, .. } = &mut self.stage {
            *since = Duration::ZERO;
        }
    }
}

impl Raft {
    pub(crate) fn on_change(&mut self, id: u64, base: Option<u64>, change: &Change) {
        if !matches!(self.role, RoleState::Leader(_)) {
            return self.reject(id, Rejection::NotLeader { leader: self.leader });
        }
        if let Some(why) = self.full.clone() {
            return self.reject(id, Rejection::StorageFull { why });
        }
        if self.is_handing_over() {
            return self.reject(id, Rejection::HandingOver);
        }
        match self.plan_change(base, change) {
            Ok(step) => {
                let mut index = self.append_own(EntryKind::Membership, step.encode()).index;
                if step.is_joint() && self.config.breaks(Mutant::LeaveJointBeforeCommitted) {
                    index = self.append_own(EntryKind::Membership, leave_joint(&step).encode()).index;
                }
                if let RoleState::Leader(leader) = &mut self.role {
                    leader.change = Some(PendingChange { id, index });
                }
            }
            Err(why) => {
                let can_wait = matches!(&self.role, RoleState::Leader(leader) if leader.held_change.is_none());
                match why {
                    ChangeError::NotCaughtUp { matched, last, .. }
                        if can_wait && matched > 0 && is_near(matched, last) =>
                    {
                        self.hold_change(id, base, change, matched == last);
                    }
                    why => self.reject(id, Rejection::Change(why)),
                }
            }
        }
    }

    /// Holds a change until the new voter shows that its disk still accepts entries. If no entry is in flight to it,
    /// appends a no-op for it to acknowledge.
    fn hold_change(&mut self, id: u64, base: Option<u64>, change: &Change, is_idle: bool) {
        if is_idle {
            self.append_own(EntryKind::Noop, Bytes::new());
        }
        let until = self.now + self.config.election_timeout_min + self.request_disk_wait();
        if let RoleState::Leader(leader) = &mut self.role {
            leader.held_change = Some(HeldChange { id, base, change: change.clone(), until });
        }
    }

    /// Extra time for a promotion or a transfer, both of which wait for an fsync on the target.
    fn request_disk_wait(&self) -> Duration {
        if self.config.breaks(Mutant::RequestsIgnoreDiskTime) { Duration::ZERO } else { self.disk_wait() }
    }

    #[cfg(feature = "simulator")]
    pub(crate) fn is_holding_change(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.held_change.is_some())
    }

    /// Starts the held change once the acknowledgement has arrived, or rejects it after the deadline.
    pub(crate) fn maybe_resume_change(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let Some(HeldChange { id, base, change, until }) = leader.held_change.clone() else { return };
        let planned = self.plan_change(base, &change);
        let is_waiting = matches!(planned, Err(ChangeError::NotCaughtUp { .. }));
        if is_waiting && self.now < until {
            return;
        }
        if is_waiting && let Err(why) = planned {
            self.reject(id, Rejection::Change(why));
        } else {
            self.on_change(id, base, &change);
        }
        if let RoleState::Leader(leader) = &mut self.role {
            leader.held_change = None;
        }
    }

    /// Validates a change, and returns its first step. Only one change runs at a time, from a committed configuration,
    /// and only after the leader has committed in its term. Together, these rules prevent the 2015 single-server change
    /// bug.
    pub(crate) fn plan_change(&self, base: Option<u64>, change: &Change) -> Result<Membership, ChangeError> {
        let (index, current) = self.log.newest_membership().ok_or(ChangeError::LeaderIsNew)?;
        if !self.own_term_has_committed() && !self.config.breaks(Mutant::ChangeBeforeOwnTermCommit) {
            return Err(ChangeError::LeaderIsNew);
        }
        let is_committed = index <= self.commit || self.config.breaks(Mutant::ChangeFromUncommittedConfig);
        if !is_committed || current.is_joint() {
            return Err(ChangeError::InProgress { index });
        }
        if let Some(expected) = base.filter(|base| *base != index) {
            return Err(ChangeError::BaseMoved { expected, found: index });
        }
        let target = change.target(current)?;
        if target == *current {
            return Err(ChangeError::NoChange { index });
        }
        for voter in target.voters().filter(|node| !current.is_voter(*node)) {
            self.check_caught_up(voter)?;
        }
        let is_raised = target.settings.feature_level > current.settings.feature_level;
        self.check_understands(&target, is_raised)?;
        Ok(first_step(current, &target))
    }

    /// Checks that every member supports the target's feature level. A member whose level is still unknown may join,
    /// but prevents the level from being raised.
    fn check_understands(&self, target: &Membership, is_raised: bool) -> Result<(), ChangeError> {
        let needs = target.settings.feature_level;
        for member in &target.members {
            match self.offered_level(member) {
                Some(offers) if offers >= needs => {}
                None if !is_raised => {}
                offer => return Err(ChangeError::TooOld { node: member.node, offers: offer.unwrap_or(0), needs }),
            }
        }
        Ok(())
    }

    /// The feature level that a member supports, from its handshake or this node's settings.
    pub(crate) fn offered_level(&self, member: &Member) -> Option<u32> {
        if member.node == self.config.node {
            return Some(self.config.feature_level);
        }
        self.offered_levels.get(&member.node).filter(|offer| offer.0 == member.incarnation).map(|offer| offer.1)
    }

    fn check_caught_up(&self, node: NodeId) -> Result<(), ChangeError> {
        let RoleState::Leader(leader) = &self.role else { return Ok(()) };
        let last = self.log.last().index;
        let progress = leader.peers.get(&node);
        let matched = progress.map_or(0, |progress| progress.matched);
        let has_caught_up = progress.is_some_and(|progress| {
            // Entries in flight are not durable yet, and a heartbeat says nothing about the disk. Only a recent
            // acknowledgement of an entry from this term shows that the new voter's disk works.
            let is_recent = progress.has_acknowledged_within(self.config.election_timeout_min, self.now);
            let takes_entries = matched >= leader.noop && is_recent || self.config.breaks(Mutant::LearnerPromotedEmpty);
            progress.flow == Flow::Replicate && takes_entries && (progress.next > last || is_near(matched, last))
        });
        if has_caught_up { Ok(()) } else { Err(ChangeError::NotCaughtUp { node, matched, last }) }
    }

    /// Acts on a committed configuration: leaves joint consensus, responds to a completed change, and steps down if
    /// this leader is no longer a voter. This also covers configurations from earlier leaders.
    pub(crate) fn follow_configuration(&mut self) {
        let Some((index, membership)) = self.log.newest_membership() else { return };
        if index > self.commit || !self.own_term_has_committed() {
            return;
        }
        if membership.is_joint() {
            let target = leave_joint(membership);
            let index = self.append_own(EntryKind::Membership, target.encode()).index;
            if let RoleState::Leader(leader) = &mut self.role
                && let Some(change) = &mut leader.change
            {
                change.index = index;
            }
            return;
        }
        let is_voter = membership.is_voter(self.config.node);
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(PendingChange { id, index }) = leader.change.take_if(|change| change.index <= index)
        {
            self.answer(Answer::Changed { id, index });
        }
        if !is_voter {
            self.maybe_retire();
        }
    }

    /// A leader that is no longer a voter steps down (§4.2.2), but first commits the writes that it accepted after its
    /// removal, because no other node could respond to those callers.
    fn maybe_retire(&mut self) {
        let is_done = self.commit == self.log.last().index || self.config.breaks(Mutant::RemovedLeaderForgetsWrites);
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.is_retiring = true;
        // A node that is now the only voter, and knows it, campaigns without waiting for this leader's lease.
        leader.lease.end();
        if !is_done {
            return;
        }
        // Send the commit index to the followers first. An up-to-date follower then need not wait for its election
        // timeout.
        leader.peers.values_mut().for_each(|progress| progress.must_send = true);
        self.flush_writes();
        self.replicate();
        if let Some((successor, session)) =
            self.successor().and_then(|successor| Some((successor, self.session_to(successor)?)))
        {
            self.send(successor, Body::TimeoutNow { session });
        }
        self.follow(None);
    }

    /// The replication session of a follower.
    fn session_to(&self, node: NodeId) -> Option<u64> {
        let RoleState::Leader(leader) = &self.role else { return None };
        leader.peers.get(&node).map(|progress| progress.session)
    }

    /// Responds to any change or transfer in progress, because this node is no longer the leader.
    pub(crate) fn abandon_leadership_work(&mut self, failure: Option<&str>) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let held = leader.held_change.take().map(|held| held.id);
        let change = leader.change.take().map(|change| change.id);
        let transfer = leader.transfer.take();
        held.into_iter().for_each(|id| self.reject(id, Rejection::NotLeader { leader: None }));
        change.into_iter().for_each(|id| self.answer(Answer::Lost { id }));
        let Some(Transfer { id: Some(id), to, stage, .. }) = transfer else { return };
        if stage == Stage::Sent && failure.is_none() {
            return self.answer(Answer::Transferred { id });
        }
        let why = failure.unwrap_or("it stepped down before the target node caught up");
        self.reject(id, Rejection::NoTransfer { to, why: format!("this node is no longer the leader: {why}") });
    }

    pub(crate) fn on_transfer(&mut self, id: u64, to: NodeId) {
        let is_voter = self.is_eligible_target(to);
        let until = self.now + self.config.election_timeout_max + self.request_disk_wait();
        let RoleState::Leader(leader) = &mut self.role else {
            return self.reject(id, Rejection::NotLeader { leader: self.leader });
        };
        if !is_voter {
            return self.reject(id, Rejection::NoTransfer { to, why: NOT_A_VOTER.into() });
        }
        if leader.transfer.is_some_and(|transfer| transfer.id.is_some()) {
            return self.reject(id, Rejection::NoTransfer { to, why: "another transfer is in progress".into() });
        }
        if to == self.config.node {
            return self.answer(Answer::Transferred { id });
        }
        leader.round += 1;
        leader.lease.sent(leader.round, self.now);
        if let Some(progress) = leader.peers.get_mut(&to) {
            progress.must_send = true;
        }
        let stage = Stage::CatchingUp { round: leader.round, goal: self.log.last().index, since: self.now };
        leader.transfer = Some(Transfer { id: Some(id), to, until, stage });
    }

    fn is_eligible_target(&self, to: NodeId) -> bool {
        self.membership().is_some_and(|membership| membership.voters().any(|node| node == to))
    }

    /// Starts to hold writes once the target of a requested transfer can take over at once. It catches up in passes, like a new
    /// server (§4.2.1): the duration of one pass predicts how long the remaining entries will take.
    pub(crate) fn maybe_finish_catch_up(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let Some(transfer @ Transfer { id, to, stage: Stage::CatchingUp { round, goal, since }, .. }) = leader.transfer
        else {
            return;
        };
        let Some(progress) = leader.peers.get(&to).filter(|_| self.is_eligible_target(to)) else { return };
        if progress.acked_round < round || progress.matched < goal {
            return;
        }
        let was_quick = self.now <= since + self.config.election_timeout_min / 2 + self.request_disk_wait();
        // A target that has every committed entry is as fast as the quorum, however slow that is.
        if was_quick || progress.matched >= self.commit || self.config.breaks(Mutant::SlowTargetHoldsWrites) {
            self.begin_transfer(id, to);
        } else if let RoleState::Leader(leader) = &mut self.role {
            let stage = Stage::CatchingUp { round, goal: self.log.last().index, since: self.now };
            leader.transfer = Some(Transfer { stage, ..transfer });
        }
    }

    /// Whether this leader rejects new writes because it is transferring leadership or retiring.
    pub(crate) fn is_handing_over(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.transfer.is_some_and(|it| it.holds_writes()) || leader.is_retiring)
    }

    /// Starts the handover itself. Proposals are rejected until the target takes over or the transfer times out.
    pub(crate) fn begin_transfer(&mut self, id: Option<u64>, to: NodeId) {
        // A leader that hands over because of its own disk must not assume that the target's disk is as slow.
        let disk_wait = if id.is_some() { self.request_disk_wait() } else { Duration::ZERO };
        let until = self.now + self.config.election_timeout_max + disk_wait;
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.transfer = Some(Transfer { id, to, until, stage: Stage::Draining });
        leader.heartbeat_at = leader.heartbeat_at.min(until);
        self.maybe_hand_over();
    }

    /// Tells the target to campaign once it has the whole log (§3.10). That cannot be revoked, so the lease ends for
    /// the rest of this term.
    pub(crate) fn maybe_hand_over(&mut self) {
        let last = self.log.last().index;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = leader.transfer.as_mut().filter(|transfer| transfer.stage == Stage::Draining) else {
            return;
        };
        let Some(progress) = leader.peers.get(&transfer.to).filter(|progress| progress.matched == last) else { return };
        transfer.stage = Stage::Sent;
        if !self.config.breaks(Mutant::LeaseSurvivesTransfer) {
            leader.lease.end();
        }
        let (to, session) = (transfer.to, progress.session);
        self.send(to, Body::TimeoutNow { session });
    }

    /// Abandons the transfer and remains the leader if the target has not taken over in time.
    pub(crate) fn maybe_abandon_transfer(&mut self) {
        let now = self.now;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let over = leader.transfer.take_if(|transfer| now >= transfer.until);
        let Some(Transfer { id: Some(id), to, stage, .. }) = over else { return };
        let progress = leader.peers.get(&to).map(|progress| (progress.acked_round, progress.matched));
        let why = match (stage, progress.filter(|_| self.is_eligible_target(to))) {
            (_, None) => NOT_A_VOTER.to_owned(),
            (Stage::CatchingUp { round, .. }, Some((echoed, _))) if echoed < round => {
                "the target node does not respond".to_owned()
            }
            (Stage::CatchingUp { .. }, Some((_, matched))) => {
                format!("the target node has not caught up, and is at entry {matched} of {}", self.log.last().index)
            }
            _ => "the target node did not become the leader within the election timeout".to_owned(),
        };
        self.reject(id, Rejection::NoTransfer { to, why: format!("{why}; this node remains the leader") });
    }

    /// The leader asks this node to take over.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, term: u64, session: u64) {
        let is_asked =
            self.leader == Some(from) && matches!(self.role, RoleState::Follower) && session == self.leader_session;
        if term != self.term || !is_asked {
            return self.bad_message(Bad::Stale);
        }
        if self.may_campaign() && self.full.is_none() {
            self.campaign(true);
        }
    }
}

/// Whether the lag is small enough that it would barely delay commits.
fn is_near(matched: u64, last: u64) -> bool {
    matched + CATCH_UP_ENTRIES >= last
}
