//! Tracks the calls that the consensus core has accepted, and the replies to send at the end of a turn.

use std::collections::VecDeque;

use d_engine_core::LogId;
use d_engine_raft::Rejection;

use crate::event_loop::{Applied, Refusal, ReplySender};

/// The core's number for every proposal: it answers them in their order, each in the turn in which it takes it.
pub(super) const PROPOSAL: u64 = 0;
/// The number of a call whose answer nobody awaits. No order ever gets it.
pub(super) const UNATTENDED: u64 = u64::MAX - 1;

/// An administrator's call.
pub(super) enum Order {
    Change(ReplySender<u64>),
    Transfer(ReplySender<()>),
    Mark(ReplySender<LogId>),
}

/// A reply that waits until the status shows what it shows.
enum Reply {
    Write(ReplySender<Applied>, Refusal),
    Done(ReplySender<()>, Result<(), Refusal>),
    Changed(ReplySender<u64>, Result<u64, Refusal>),
    Marked(ReplySender<LogId>, Result<LogId, Refusal>),
}

#[derive(Default)]
pub(super) struct Calls {
    proposals: VecDeque<ReplySender<Applied>>,
    /// Apart from the orders: a change may wait for long, and the places of later calls of its table with it.
    reads: Numbered<ReplySender<()>>,
    orders: Numbered<Order>,
    replies: Vec<Reply>,
}

impl Calls {
    /// Remembers a proposal; gives its number.
    pub(super) fn propose(&mut self, reply: ReplySender<Applied>) -> u64 {
        self.proposals.push_back(reply);
        PROPOSAL
    }

    /// Remembers a read; gives its number, which is odd.
    pub(super) fn read(&mut self, reply: ReplySender<()>) -> u64 {
        2 * self.reads.insert(reply) + 1
    }

    /// Remembers an order, and returns its number, which is even.
    pub(super) fn order(&mut self, order: Order) -> u64 {
        2 * self.orders.insert(order) + 2
    }

    /// The caller of the next proposal that is answered.
    pub(super) fn next_proposal(&mut self) -> Option<ReplySender<Applied>> {
        self.proposals.pop_front()
    }

    /// The caller of a read that is answered; each is given once.
    pub(super) fn take_read(&mut self, id: u64) -> Option<ReplySender<()>> {
        if id.is_multiple_of(2) { None } else { self.reads.take(id / 2) }
    }

    fn take_order(&mut self, id: u64) -> Option<Order> {
        if id.is_multiple_of(2) { self.orders.take((id / 2).checked_sub(1)?) } else { None }
    }

    pub(super) fn done(&mut self, reply: ReplySender<()>) {
        self.replies.push(Reply::Done(reply, Ok(())));
    }

    pub(super) fn refuse_read(&mut self, reply: ReplySender<()>, why: Rejection) {
        self.replies.push(Reply::Done(reply, Err(Refusal::Rejected(why))));
    }

    pub(super) fn transferred(&mut self, id: u64) {
        if let Some(Order::Transfer(reply)) = self.take_order(id) {
            self.done(reply);
        }
    }

    pub(super) fn marked(&mut self, id: u64, at: LogId) {
        if let Some(Order::Mark(reply)) = self.take_order(id) {
            self.replies.push(Reply::Marked(reply, Ok(at)));
        }
    }

    pub(super) fn changed(&mut self, id: u64, result: Result<u64, Refusal>) {
        if let Some(Order::Change(reply)) = self.take_order(id) {
            self.replies.push(Reply::Changed(reply, result));
        }
    }

    pub(super) fn reject(&mut self, id: u64, why: Rejection) {
        let why = Refusal::Rejected(why);
        let reply = if id == PROPOSAL {
            self.next_proposal().map(|reply| Reply::Write(reply, why))
        } else if let Some(reply) = self.take_read(id) {
            Some(Reply::Done(reply, Err(why)))
        } else {
            self.take_order(id).map(|order| match order {
                Order::Transfer(reply) => Reply::Done(reply, Err(why)),
                Order::Change(reply) => Reply::Changed(reply, Err(why)),
                Order::Mark(reply) => Reply::Marked(reply, Err(why)),
            })
        };
        self.replies.extend(reply);
    }

    pub(super) fn send_replies(&mut self) {
        for reply in self.replies.drain(..) {
            match reply {
                Reply::Write(reply, why) => reply.send(Err(why)),
                Reply::Done(reply, result) => reply.send(result),
                Reply::Changed(reply, result) => reply.send(result),
                Reply::Marked(reply, result) => reply.send(result),
            }
        }
    }
}

/// Values under consecutive numbers; taking one is a look-up by position.
struct Numbered<T> {
    first: u64,
    slots: VecDeque<Option<T>>,
}

impl<T> Default for Numbered<T> {
    fn default() -> Self {
        Self { first: 0, slots: VecDeque::new() }
    }
}

impl<T> Numbered<T> {
    fn insert(&mut self, value: T) -> u64 {
        self.slots.push_back(Some(value));
        self.first + self.slots.len() as u64 - 1
    }

    fn take(&mut self, number: u64) -> Option<T> {
        let place = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let value = self.slots.get_mut(place)?.take();
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.first += 1;
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event_loop::{Bounds, Event, EventLoop};
    use d_engine_raft::Change;

    #[test]
    fn numbers_are_consecutive_and_each_is_taken_once() {
        let mut numbered = Numbered::default();
        assert_eq!((numbered.insert('a'), numbered.insert('b'), numbered.insert('c')), (0, 1, 2));
        assert_eq!((numbered.take(1), numbered.take(1), numbered.take(7)), (Some('b'), None, None));
        assert_eq!(numbered.take(0), Some('a'));
        assert_eq!(numbered.insert('d'), 3);
        assert_eq!((numbered.take(2), numbered.take(3), numbered.take(0)), (Some('c'), Some('d'), None));
        assert!(numbered.slots.is_empty());
    }

    #[test]
    fn a_change_that_is_never_answered_keeps_no_places_of_reads() {
        let events = EventLoop::new(Bounds { calls: 9, bytes: 9, messages: 9 });
        let mut calls = Calls::default();
        let mut events_taken = Vec::new();
        let _change = events.change(Change::Promote { node: 1 }).unwrap();
        let _reads: Vec<_> = (0..3).map(|_| events.read_alone(false).unwrap()).collect();
        events.take_events(&mut events_taken);
        let ids = events_taken.into_iter().map(|event| match event {
            Event::Change { reply, .. } => calls.order(Order::Change(reply)),
            Event::Read { reply, .. } => calls.read(reply),
            _ => panic!("no such call was made"),
        });
        let ids: Vec<u64> = ids.collect();
        assert!(ids.iter().all(|id| *id != PROPOSAL));
        for id in &ids[1..] {
            assert!(calls.take_read(*id).is_some() && calls.take_read(*id).is_none());
        }
        assert!(calls.reads.slots.is_empty() && calls.orders.slots.len() == 1);
        calls.changed(ids[0], Ok(1));
        assert!(calls.orders.slots.is_empty() && calls.replies.len() == 1);
    }
}
