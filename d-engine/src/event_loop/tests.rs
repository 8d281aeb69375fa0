//! Tests of the event loop's limits, batching and timeouts.

use super::batching::YIELD_FROM;
use super::*;
use d_engine_raft::{Body, Input};

fn message() -> Message {
    Message { term: 1, incarnation: 1, group: 0, body: Body::FormationProbe }
}

const BOUNDS: Bounds = Bounds { calls: 2, bytes: 10, messages: 2 };

fn later() -> tokio::time::Instant {
    tokio::time::Instant::now() + std::time::Duration::from_secs(60)
}

type Parts<'a, T> = (ReplyReceiver<T>, Option<BatchLead<'a>>);

fn propose(events: &EventLoop, deadline: tokio::time::Instant) -> Parts<'_, Applied> {
    let Submitted { receiver: reply, batch } = events.propose(Bytes::new(), deadline).unwrap();
    (reply, batch)
}

fn read(events: &EventLoop, by_lease: bool, deadline: tokio::time::Instant) -> Parts<'_, ()> {
    let Submitted { receiver: reply, batch } = events.read(by_lease, deadline).unwrap();
    (reply, batch)
}

fn take_all(events: &EventLoop, taken: &mut Vec<Event>) {
    events.take_events(taken);
    let mut proposals = Vec::new();
    events.take_proposals(&mut proposals, 0);
    taken.append(&mut proposals);
}

#[test]
fn a_call_beyond_the_bound_is_refused_at_once_until_another_ends() {
    let events = EventLoop::new(BOUNDS);
    let (first, second) = (events.admit(Kind::Other, 0).unwrap(), events.admit(Kind::Write, 0).unwrap());
    assert_eq!(events.admit(Kind::Other, 0).err(), Some(NotAccepted::Busy));
    drop(first);
    let _third = events.admit(Kind::Other, 0).unwrap();
    assert_eq!(events.admit(Kind::Other, 0).err(), Some(NotAccepted::Busy));
    assert_eq!((events.calls(), events.writes()), (2, 1));
    drop(second);
    assert_eq!((events.calls(), events.writes()), (1, 0));
}

#[test]
fn several_writes_are_admitted_and_queued_together_or_not_at_all() {
    let events = EventLoop::new(Bounds { calls: 3, ..BOUNDS });
    let permit = events.admit_several(Kind::Write, 2, 4).unwrap();
    assert_eq!(
        [events.admit_several(Kind::Write, 2, 0).err(), events.admit_several(Kind::Write, 1, 7).err()],
        [Some(NotAccepted::Busy); 2]
    );
    assert_eq!(events.writes(), 2);
    drop(permit);
    assert_eq!((events.admit_several(Kind::Write, usize::MAX, 0).err(), events.writes()), (Some(NotAccepted::Busy), 0));

    let commands = || vec![Bytes::from("a"), Bytes::from("b")];
    let _first = events.propose_all(commands(), later()).unwrap();
    assert_eq!(events.propose_all(commands(), later()).err(), Some(NotAccepted::Busy));
    let mut taken = Vec::new();
    take_all(&events, &mut taken);
    assert!(
        matches!(&taken[..], [Event::Propose { command: a, .. }, Event::Propose { command: b, .. }] if a == "a" && b == "b")
    );
}

#[test]
fn calls_in_flight_hold_a_bounded_number_of_bytes() {
    let events = EventLoop::new(BOUNDS);
    let permit = events.admit(Kind::Other, 6).unwrap();
    assert_eq!(events.admit(Kind::Other, 5).err(), Some(NotAccepted::Busy));
    let _fits = events.admit(Kind::Write, 4).unwrap();
    drop(permit);
    let _fits_now = events.admit(Kind::Other, 6).unwrap();
    assert_eq!(events.admit(Kind::Other, usize::MAX).err(), Some(NotAccepted::Busy));
}

#[test]
fn a_call_that_ended_without_a_reply_is_not_in_flight_while_consensus_decides() {
    let events = EventLoop::new(Bounds { calls: 1, ..BOUNDS });
    let permit = events.admit(Kind::Other, 1).unwrap();
    let answer = events.propose_unbounded(Bytes::from_static(b"c")).unwrap();
    let mut taken = Vec::new();
    take_all(&events, &mut taken);
    drop((permit, answer));
    let Some(Event::Propose { reply, .. }) = taken.pop() else { panic!("no proposal") };
    assert!(reply.is_closed());
    let _next = events.admit(Kind::Other, 1).unwrap();
    let _taken_in = events.propose_unbounded(Bytes::from_static(b"d")).unwrap();
}

#[test]
fn what_calls_leave_in_the_queue_is_bounded_as_they_are() {
    let events = EventLoop::new(BOUNDS);
    for command in [&b"12345"[..], b"1234"] {
        drop(events.propose_unbounded(Bytes::from_static(command)).unwrap());
    }
    assert_eq!(events.propose_unbounded(Bytes::new()).unwrap_err(), NotAccepted::Busy, "two wait");
    let mut taken = Vec::new();
    take_all(&events, &mut taken);
    drop(events.propose_unbounded(Bytes::from_static(b"12345")).unwrap());
    assert_eq!(
        events.propose_unbounded(Bytes::from_static(b"123456")).unwrap_err(),
        NotAccepted::Busy,
        "too many bytes"
    );
}

#[test]
fn messages_beyond_the_bound_are_dropped_and_results_never() {
    let events = EventLoop::new(BOUNDS);
    assert!((0..5).all(|from| events.deliver(from, vec![message()])));
    (0..5).for_each(|seq| events.report(Input::Persisted { seq }));
    let mut taken = Vec::new();
    take_all(&events, &mut taken);
    assert_eq!(taken.len(), 2 + 5);
    assert!(events.deliver(9, vec![message(), message(), message()]));
    taken.clear();
    take_all(&events, &mut taken);
    assert_eq!(taken.len(), 2, "taking makes room");
}

const WAITS: Hold =
    Hold { proposals_min: 0, proposals_until: None, reads: true, reads_until: None, applied: true, next_turn: None };

#[test]
fn what_may_wait_is_urgent_once_it_may_wait_no_longer() {
    let events = EventLoop::new(Bounds { calls: 9, bytes: 9, messages: 9 });
    let is_urgent = || lock(&events.queue).is_urgent;
    events.set_hold(Hold { proposals_min: 2, ..WAITS });
    let _first = events.propose_unbounded(Bytes::new()).unwrap();
    let _read = events.read_alone(false).unwrap();
    events.report(Input::Applied { index: 1 });
    assert!(!is_urgent());
    let _second = events.propose_unbounded(Bytes::new()).unwrap();
    assert!(is_urgent(), "there are two");
    let mut taken = Vec::new();
    events.take_events(&mut taken);
    assert_eq!((taken.len(), is_urgent()), (2, false), "proposals are taken apart");
    events.take_proposals(&mut Vec::new(), 3);
    events.set_hold(WAITS);
    assert!(is_urgent(), "fewer are enough now");
    taken.clear();
    events.take_proposals(&mut taken, 2);
    assert_eq!(taken.len(), 2);
    events.take_events(&mut Vec::new());

    for no_more in [Hold { reads: false, ..WAITS }, Hold { applied: false, ..WAITS }] {
        events.set_hold(WAITS);
        let _read = events.read_alone(false).unwrap();
        events.report(Input::Applied { index: 1 });
        assert!(!is_urgent());
        events.set_hold(no_more);
        assert!(is_urgent());
        events.take_events(&mut Vec::new());
    }
    events.set_hold(WAITS);
    let _by_lease = events.read_alone(true).unwrap();
    assert!(is_urgent(), "a lease may answer it at once");
    events.take_events(&mut Vec::new());
    events.report(Input::Persisted { seq: 1 });
    assert!(is_urgent(), "a result never waits");
}

#[test]
fn with_many_calls_in_flight_one_caller_yields_and_runs_the_loop_for_its_batch_even_if_it_goes_away() {
    let events = EventLoop::new(Bounds { calls: 99, bytes: 99, messages: 9 });
    let is_urgent = || lock(&events.queue).is_urgent;
    let (_alone, batch) = propose(&events, later());
    assert!(batch.is_none() && is_urgent(), "a single caller runs the loop at once");
    take_all(&events, &mut Vec::new());

    let _others: Vec<_> = (0..2 * YIELD_FROM).map(|_| events.admit(Kind::Other, 0).unwrap()).collect();
    let (_first, batch) = propose(&events, later());
    let (_second, other) = propose(&events, later());
    let (_third, another) = read(&events, false, later());
    events.set_hold(Hold { reads: false, ..WAITS });
    assert!(batch.is_some() && other.is_none() && another.is_none() && !is_urgent());
    drop(batch);
    assert!(is_urgent());
    let mut taken = Vec::new();
    take_all(&events, &mut taken);
    assert_eq!((taken.len(), is_urgent()), (3, false));

    let calls: Vec<_> = (0..YIELD_FROM).map(|_| propose(&events, later())).collect();
    assert!(calls[0].1.is_some() && is_urgent(), "half of the calls in flight are enough");
    take_all(&events, &mut Vec::new());
    drop(calls);
    assert!(!is_urgent());

    let (_by_lease, batch) = read(&events, true, later());
    assert!(batch.is_none() && is_urgent(), "a lease may answer it at once");
    take_all(&events, &mut Vec::new());
    let past = Instant::now();
    events.set_hold(Hold { proposals_min: 9, proposals_until: Some(past), ..WAITS });
    let (_late, batch) = propose(&events, later());
    assert!(!is_urgent());
    drop(batch.unwrap());
    assert!(is_urgent(), "it waits no longer than any other");
    take_all(&events, &mut Vec::new());
    events.close();
    assert!(matches!(events.propose(Bytes::new(), later()), Err(NotAccepted::Closed)));
}

#[test]
fn the_loops_own_thread_is_woken_only_for_an_earlier_turn() {
    let events = EventLoop::new(BOUNDS);
    let now = Instant::now();
    let in_ms = |ms| Some(now + std::time::Duration::from_millis(ms));
    let sleeps_until = |until| lock(&events.queue).sleeps_until = Some(until);
    let is_woken = || lock(&events.queue).sleeps_until.is_none();
    sleeps_until(in_ms(50_000));
    events.set_hold(Hold { next_turn: in_ms(60_000), proposals_min: 9, proposals_until: in_ms(20_000), ..WAITS });
    assert!(!is_woken(), "no proposal waits");
    let _waits = events.propose_unbounded(Bytes::new()).unwrap();
    assert!(is_woken(), "one does");
    sleeps_until(None);
    events.set_hold(Hold { next_turn: in_ms(70_000), ..WAITS });
    assert!(is_woken());
}

#[test]
fn the_loops_own_thread_is_woken_for_a_batch_whose_caller_may_never_come_back() {
    let events = EventLoop::new(Bounds { calls: 99, bytes: 99, messages: 9 });
    let _others: Vec<_> = (0..2 * YIELD_FROM).map(|_| events.admit(Kind::Other, 0).unwrap()).collect();
    let in_ms = |ms| Some(Instant::now() + std::time::Duration::from_millis(ms));
    let sleeps_until = |until| lock(&events.queue).sleeps_until = Some(until);
    let is_woken = || lock(&events.queue).sleeps_until.is_none();
    sleeps_until(in_ms(50_000));
    events.set_hold(Hold { next_turn: in_ms(60_000), proposals_min: 9, proposals_until: in_ms(20_000), ..WAITS });
    let (_waits, batch) = propose(&events, later());
    assert!(batch.is_none() && is_woken(), "it waits for a group");
    events.take_proposals(&mut Vec::new(), 0);
    events.set_hold(Hold { next_turn: in_ms(60_000), ..WAITS });
    sleeps_until(in_ms(50_000));
    let (_first, batch) = propose(&events, later());
    assert!(batch.is_some() && is_woken(), "its caller may never come back");
    // A turn on another thread closes the batch. A caller that resumes late must not close the next one.
    take_all(&events, &mut Vec::new());
    let (_second, next) = propose(&events, later());
    assert!(next.is_some());
    drop(batch);
    assert!(!lock(&events.queue).is_urgent);
    drop(next);
    assert!(lock(&events.queue).is_urgent);
}

#[test]
fn a_closed_loop_refuses_calls() {
    let events = EventLoop::new(BOUNDS);
    events.close();
    assert_eq!(events.read_alone(false).unwrap_err(), NotAccepted::Closed);
}

#[test]
fn calls_expire_after_the_loops_end_whichever_thread_has_them() {
    let events = EventLoop::new(BOUNDS);
    let soon = tokio::time::Instant::now() + std::time::Duration::from_millis(20);
    let (read, _) = read(&events, false, soon);
    let (write, _) = propose(&events, soon);
    let mut taken = Vec::new();
    take_all(&events, &mut taken);
    events.close();
    events.expire_remaining_calls();
    assert!(tokio::time::Instant::now() >= soon);
    assert_eq!(read.wait().unwrap_err(), Refusal::TimedOut);
    assert_eq!(write.wait().unwrap_err(), Refusal::TimedOut);
    assert_eq!(taken.len(), 2, "they have no replies");
}

#[test]
fn the_loops_own_thread_is_woken_for_the_earliest_deadline() {
    let events = EventLoop::new(BOUNDS);
    events.set_hold(WAITS);
    lock(&events.queue).sleeps_until = Some(None);
    let _waits = read(&events, false, later());
    assert!(lock(&events.queue).sleeps_until.is_none());
    assert_eq!(lock(&events.queue).next_turn().map(|at| at <= later().into_std()), Some(true));
}

#[test]
fn a_turn_makes_room_for_as_many_events() {
    let events = EventLoop::new(BOUNDS);
    for _ in 0..3 {
        let _write = events.propose_unbounded(Bytes::from_static(b"1234567890")).unwrap();
        assert!(events.deliver(9, vec![message()]));
        events.report(Input::Persisted { seq: 1 });
        let _transfer = events.transfer(2).unwrap();
        assert_eq!(events.read_alone(false).unwrap_err(), NotAccepted::Busy);
        take_all(&events, &mut Vec::new());
    }
}
