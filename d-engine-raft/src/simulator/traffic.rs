//! Message delivery, with loss, duplication, delay and reordering.

use super::Breach;
use super::faults::Fault;
use super::schedule::Scheduled;
use super::trace::What;
use super::world::World;
use crate::{AppendOutcome, Body, Input, Message, NodeId};

impl World {
    pub(super) fn arrive(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: Message,
        announcement: Option<Box<Message>>,
    ) -> Result<(), Breach> {
        if self.network.is_cut(from, to) || self.node(to).driver.is_none() {
            self.trace.message(to, from, &message, What::Lost);
            self.maybe_notice(from, to);
            return Ok(());
        }
        self.trace.message(to, from, &message, What::Got);
        self.node_mut(to).inbox.extend(announcement.map(|message| Input::Message { from, message: *message }.into()));
        self.give(to, Input::Message { from, message })
    }

    /// Sends a message over the simulated network.
    pub(super) fn send(&mut self, from: NodeId, to: NodeId, message: Message) {
        let announcement = self.node_mut(from).announcement.take();
        let passes = self.filter.as_mut().is_none_or(|filter| filter(from, to, &message));
        let is_known = (1..=self.nodes.len() as u64).contains(&to);
        let is_lost = self.loses(to, &message);
        if !passes || !is_known || is_lost || self.network.is_cut(from, to) {
            self.trace.message(from, to, &message, What::Lost);
            if is_lost {
                self.faults.add(Fault::Loss);
            }
            self.maybe_notice(from, to);
            return;
        }
        self.trace.message(from, to, &message, What::Sent);
        if self.profile.duplicates(&mut self.rng) && self.occurs(Fault::Duplicate) {
            self.faults.add(Fault::Duplicate);
            self.travel(from, to, message.clone(), announcement.clone());
        }
        if self.profile.meets_stranger(&mut self.rng)
            && let Some(reply) = stranger(&message)
            && self.occurs(Fault::Stranger)
        {
            self.faults.add(Fault::Stranger);
            let incarnation = self.rng.u128(..);
            self.travel(from, to, Message { incarnation, ..reply }, None);
        }
        self.travel(from, to, message, announcement);
    }

    fn loses(&mut self, to: NodeId, message: &Message) -> bool {
        if self.now < self.silent_until && matches!(message.body, Body::Append(_)) {
            return true;
        }
        let is_first_entry = self.extremes.loses_formation && matches!(message.body, Body::Formation(_));
        if is_first_entry && self.rng.u8(..8) == 0 {
            self.schedule(0, Scheduled::Leave { node: to });
        }
        let is_lost = self.profile.loses(&mut self.rng) || is_first_entry && self.rng.u8(..4) != 0;
        is_lost && self.occurs(Fault::Loss)
    }

    fn travel(&mut self, from: NodeId, to: NodeId, message: Message, announcement: Option<Box<Message>>) {
        let mut after = self.profile.delay(&mut self.rng);
        if let Some(more) = self.profile.lateness(&mut self.rng)
            && self.occurs(Fault::Late)
        {
            self.faults.add(Fault::Late);
            after += more;
        } else if !self.profile.reorders {
            after = self.network.in_order(from, to, self.now + after) - self.now;
        }
        self.schedule(after, Scheduled::Arrive { from, to, message, announcement });
    }

    /// The sender of a lost message may learn that the connection broke.
    fn maybe_notice(&mut self, from: NodeId, to: NodeId) {
        if self.profile.notices_loss(&mut self.rng) && self.occurs(Fault::Unreachable) {
            self.faults.add(Fault::Unreachable);
            let after = self.profile.delay(&mut self.rng);
            let life = self.node(from).life;
            self.schedule(after, Scheduled::Broken { node: from, life, to });
        }
    }
}

/// A forged reply from another incarnation, which claims to have every entry and grants every vote.
fn stranger(message: &Message) -> Option<Message> {
    let mut message = message.clone();
    match &mut message.body {
        Body::VoteReply { granted } | Body::PreVoteReply { granted, .. } => *granted = true,
        Body::AppendReply(reply) => reply.outcome = AppendOutcome::Accepted { matched: message.term << 8 },
        Body::ReadIndexReply { index, .. } => *index = Some(1),
        _ => return None,
    }
    Some(message)
}
