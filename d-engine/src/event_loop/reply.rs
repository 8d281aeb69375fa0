//! One-shot reply channels for calls, and their timeouts.
//!
//! Calls have no individual timers, because setting and cancelling one costs more than the rest of the wait. Instead,
//! all waiting calls are kept together ([`Replies`]), and the loop thread checks them at the earliest deadline. This
//! works without the caller's runtime, and while the disk or the apply thread hangs. Slots are reused, so waiting does
//! not allocate.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use d_engine_core::LogId;
use d_engine_raft::Rejection;
use tokio::task::coop::poll_proceed;
use tokio::time::Instant;
use tracing::Span;

use crate::util::sync::{lock, unpoisoned};

/// Sweeping for finished calls is not worthwhile with fewer slots than this.
const SWEEP_MIN: usize = 64;

/// The reply to a proposal.
#[derive(Debug)]
pub(crate) struct Applied {
    pub(crate) at: LogId,
    pub(crate) response: Bytes,
}

/// Why a call failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The call definitely had no effect.
    Rejected(Rejection),
    /// The call may or may not have had an effect. Holds a human-readable reason.
    Unknown(String),
    /// The node is stopping. A proposal may have had an effect.
    Stopping,
    /// There was no reply before the deadline; a proposal may have had an effect.
    TimedOut,
}

/// Sends the reply to a call. Dropping it without a reply tells the caller that the node is stopping.
pub(crate) struct ReplySender<T> {
    /// `None` once the reply has been sent.
    slot: Option<Arc<Slot<T>>>,
    /// Whether the slot has a span. Checking the slot itself would pull its cache line from the caller's CPU.
    is_followed: bool,
}

impl<T> ReplySender<T> {
    pub(crate) fn send(mut self, reply: Result<T, Refusal>) {
        if let Some(slot) = self.slot.take() {
            slot.end(reply);
            slot.set_span(Span::none());
        }
    }

    /// The span of the call's current stage, if the call is traced.
    pub(crate) fn span(&self) -> Option<Span> {
        self.slot.as_ref().filter(|_| self.is_followed)?.span.as_ref().map(|span| lock(span).clone())
    }

    /// Moves a traced call to the span of its next stage.
    pub(crate) fn set_span(&self, span: Span) {
        if let Some(slot) = &self.slot {
            slot.set_span(span);
        }
    }

    /// Whether the caller has stopped waiting for the reply.
    pub(crate) fn is_closed(&self) -> bool {
        self.slot.as_ref().is_none_or(|slot| !lock(&slot.stage).is_open())
    }
}

impl<T> Drop for ReplySender<T> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            slot.end(Err(Refusal::Stopping));
            slot.set_span(Span::none());
        }
    }
}

/// Waits for the reply to a call.
#[derive(Debug)]
pub(crate) struct ReplyReceiver<T> {
    slot: Arc<Slot<T>>,
    has_ended: bool,
}

impl<T> Future for ReplyReceiver<T> {
    type Output = Result<T, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Use tokio's cooperative budget, so that a caller whose replies are always ready does not starve other tasks.
        let budget = ready!(poll_proceed(context));
        let mut stage = lock(&self.slot.stage);
        if let Stage::Open(waker) = &mut *stage {
            if waker.as_ref().is_none_or(|waker| !waker.will_wake(context.waker())) {
                let before = waker.replace(context.waker().clone());
                // Dropping a waker may run code of the caller's runtime, so release the lock first.
                drop(stage);
                drop(before);
            }
            return Poll::Pending;
        }
        let end = std::mem::replace(&mut *stage, Stage::Closed);
        drop(stage);
        self.has_ended = true;
        budget.made_progress();
        Poll::Ready(match end {
            Stage::Ended(reply) => reply,
            Stage::Open(_) | Stage::Closed => Err(Refusal::Stopping),
        })
    }
}

#[cfg(test)]
impl<T> ReplyReceiver<T> {
    /// Blocks the current thread until the reply arrives.
    pub(crate) fn wait(mut self) -> Result<T, Refusal> {
        struct Unpark(std::thread::Thread);
        impl std::task::Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        let waker = Arc::new(Unpark(std::thread::current())).into();
        loop {
            match Pin::new(&mut self).poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(end) => return end,
                Poll::Pending => std::thread::park(),
            }
        }
    }

    pub(crate) fn is_pending(&mut self) -> bool {
        Pin::new(self).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }
}

impl<T> Drop for ReplyReceiver<T> {
    fn drop(&mut self) {
        if !self.has_ended {
            let before = std::mem::replace(&mut *lock(&self.slot.stage), Stage::Closed);
            // Dropped after the lock is released.
            drop(before);
        }
    }
}

#[derive(Debug)]
struct Slot<T> {
    deadline: Option<Instant>,
    stage: Mutex<Stage<T>>,
    /// Present only if the call is traced.
    span: Option<Mutex<Span>>,
}

#[derive(Debug)]
enum Stage<T> {
    /// No reply yet. Holds the receiver's waker once it has been polled.
    Open(Option<Waker>),
    /// The reply is ready, but the receiver has not taken it yet.
    Ended(Result<T, Refusal>),
    /// The receiver has taken the reply, or has been dropped.
    Closed,
}

impl<T> Stage<T> {
    fn is_open(&self) -> bool {
        matches!(self, Self::Open(_))
    }
}

impl<T> Slot<T> {
    fn new(deadline: Option<Instant>) -> Self {
        Self { deadline, stage: Mutex::new(Stage::Open(None)), span: None }
    }

    /// Replaces the span, and drops the previous one outside the lock.
    fn set_span(&self, span: Span) {
        if let Some(current) = &self.span {
            let before = std::mem::replace(&mut *lock(current), span);
            drop(before);
        }
    }

    /// Completes the call if it is still open, and wakes its receiver.
    fn end(&self, reply: Result<T, Refusal>) {
        if let Some(waker) = self.end_quietly(reply) {
            waker.wake();
        }
    }

    fn end_quietly(&self, reply: Result<T, Refusal>) -> Option<Waker> {
        let mut stage: MutexGuard<'_, _> = lock(&self.stage);
        let Stage::Open(waker) = &mut *stage else { return None };
        let waker = waker.take();
        *stage = Stage::Ended(reply);
        waker
    }
}

/// Creates the sender and receiver for a call without a deadline.
pub(super) fn unbounded<T>() -> (ReplySender<T>, ReplyReceiver<T>) {
    ends(Arc::new(Slot::new(None)))
}

fn ends<T>(slot: Arc<Slot<T>>) -> (ReplySender<T>, ReplyReceiver<T>) {
    let sender = ReplySender { slot: Some(Arc::clone(&slot)), is_followed: slot.span.is_some() };
    (sender, ReplyReceiver { slot, has_ended: false })
}

/// Calls of one kind that have a deadline.
pub(super) struct Replies<T> {
    /// The slots of waiting calls, and of finished calls that have not been swept yet.
    begun: Vec<Arc<Slot<T>>>,
    /// The length of `begun` that triggers the next sweep.
    sweep_at: usize,
    /// Slots that are ready for reuse.
    free: Vec<Arc<Slot<T>>>,
}

impl<T> Replies<T> {
    pub(super) fn new() -> Self {
        Self { begun: Vec::new(), sweep_at: SWEEP_MIN, free: Vec::new() }
    }

    /// Starts a call that [`expire`](Replies::expire) times out at its deadline.
    pub(super) fn begin(&mut self, deadline: Instant) -> (ReplySender<T>, ReplyReceiver<T>) {
        self.begin_followed(deadline, None)
    }

    /// Like [`begin`](Replies::begin), and traces the call if `span` is set.
    pub(super) fn begin_followed(
        &mut self,
        deadline: Instant,
        span: Option<Span>,
    ) -> (ReplySender<T>, ReplyReceiver<T>) {
        if self.begun.len() >= self.sweep_at {
            self.sweep();
        }
        let slot = self.next(deadline, span.map(Mutex::new));
        self.begun.push(Arc::clone(&slot));
        ends(slot)
    }

    fn next(&mut self, deadline: Instant, span: Option<Mutex<Span>>) -> Arc<Slot<T>> {
        if let Some(mut free) = self.free.pop()
            && let Some(slot) = Arc::get_mut(&mut free)
        {
            (slot.deadline, slot.span) = (Some(deadline), span);
            *unpoisoned(slot.stage.get_mut()) = Stage::Open(None);
            return free;
        }
        Arc::new(Slot { span, ..Slot::new(Some(deadline)) })
    }

    /// Recycles the slots whose sender and receiver are both gone. Retained memory is proportional to the waiting calls.
    fn sweep(&mut self) {
        self.free.extend(self.begun.extract_if(.., |slot| Arc::strong_count(slot) == 1));
        self.sweep_at = SWEEP_MIN.max(2 * self.begun.len());
        self.free.truncate(self.sweep_at);
        self.free.shrink_to(self.sweep_at);
        self.begun.shrink_to(self.sweep_at);
    }

    /// Times out the expired calls and adds their wakers to `callers`. Returns the next deadline.
    pub(super) fn expire(&mut self, now: Instant, callers: &mut Vec<Waker>) -> Option<Instant> {
        self.sweep();
        let mut next: Option<Instant> = None;
        for slot in &self.begun {
            match slot.deadline {
                Some(deadline) if deadline <= now => callers.extend(slot.end_quietly(Err(Refusal::TimedOut))),
                Some(deadline) if next.is_none_or(|next| deadline < next) && lock(&slot.stage).is_open() => {
                    next = Some(deadline);
                }
                _ => {}
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::time::Duration;

    fn poll<T>(receiver: &mut ReplyReceiver<T>) -> Poll<Result<T, Refusal>> {
        Pin::new(receiver).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn each_call_gets_its_own_reply_though_slots_are_reused() {
        let (mut replies, later) = (Replies::new(), Instant::now() + Duration::from_secs(60));
        let mut slots = BTreeSet::new();
        for number in 0..10 * SWEEP_MIN {
            let (sender, mut receiver) = replies.begin(later);
            slots.insert(Arc::as_ptr(&receiver.slot).addr());
            assert!(receiver.is_pending());
            sender.send(Ok(number));
            assert_eq!(poll(&mut receiver), Poll::Ready(Ok(number)));
        }
        assert_eq!(slots.len(), SWEEP_MIN);
    }

    #[test]
    fn a_slot_is_not_reused_while_either_end_is_held_and_its_call_expires() {
        let (mut replies, start) = (Replies::new(), Instant::now());
        let (soon, later) = (start + Duration::from_secs(1), start + Duration::from_secs(60));
        let mut held: Vec<_> = (0..3 * SWEEP_MIN).map(|_| replies.begin(soon)).collect();
        let senders: Vec<_> = held.drain(..SWEEP_MIN).map(|(sender, _)| sender).collect();
        let mut receivers: Vec<_> = held.drain(..SWEEP_MIN).map(|(_, receiver)| receiver).collect();
        for number in 0..10 * SWEEP_MIN {
            let (sender, mut receiver) = replies.begin(later);
            sender.send(Ok(number));
            assert_eq!(poll(&mut receiver), Poll::Ready(Ok(number)));
        }
        assert!(senders.iter().all(ReplySender::is_closed));
        assert!(receivers.iter_mut().all(|receiver| poll(receiver) == Poll::Ready(Err(Refusal::Stopping))));
        assert_eq!(replies.expire(start, &mut Vec::new()), Some(soon));
        assert_eq!(replies.expire(soon, &mut Vec::new()), None);
        assert!(held.iter_mut().all(|(_, receiver)| poll(receiver) == Poll::Ready(Err(Refusal::TimedOut))));
    }

    #[test]
    fn little_memory_is_kept_after_many_calls() {
        let (mut replies, start) = (Replies::<()>::new(), Instant::now());
        let calls: Vec<_> = (0..100 * SWEEP_MIN).map(|_| replies.begin(start)).collect();
        drop(calls);
        assert_eq!(replies.expire(start, &mut Vec::new()), None);
        assert!(replies.begun.capacity() <= SWEEP_MIN && replies.free.capacity() <= SWEEP_MIN);
    }

    #[test]
    fn a_call_ends_at_its_deadline_and_a_later_reply_is_dropped() {
        let (mut replies, start) = (Replies::new(), Instant::now());
        let (late, mut first) = replies.begin(start + Duration::from_secs(1));
        let (in_time, mut second) = replies.begin(start + Duration::from_secs(2));
        assert!(poll(&mut first).is_pending() && poll(&mut second).is_pending());
        let mut callers = Vec::new();
        assert_eq!(replies.expire(start, &mut callers), Some(start + Duration::from_secs(1)));
        assert!(callers.is_empty());
        let next = replies.expire(start + Duration::from_secs(1), &mut callers);
        assert_eq!((callers.len(), next), (1, Some(start + Duration::from_secs(2))));
        assert!(late.is_closed() && !in_time.is_closed());
        late.send(Ok(1));
        in_time.send(Ok(2));
        assert_eq!(poll(&mut first), Poll::Ready(Err(Refusal::TimedOut)));
        assert_eq!(poll(&mut second), Poll::Ready(Ok(2)));
    }

    #[test]
    fn each_end_learns_that_the_other_is_gone() {
        let (sender, mut receiver) = unbounded::<()>();
        assert!(poll(&mut receiver).is_pending() && !sender.is_closed());
        drop(sender);
        assert_eq!(poll(&mut receiver), Poll::Ready(Err(Refusal::Stopping)));
        let (sender, receiver) = unbounded::<()>();
        drop(receiver);
        assert!(sender.is_closed());
    }
}
