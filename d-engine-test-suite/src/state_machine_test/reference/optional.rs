//! Checks the optional methods of a state machine that must not change its state.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use d_engine_core::command::{KeySpan, KvWatch, WatchMessage};
use d_engine_core::{KvQuery, StateMachine, WatchSink};
use fastrand::Rng;

use super::Script;
use crate::model::Checked;
use crate::model::scrubs::Probe;
use crate::suite::law::Why;

const HANG: Duration = Duration::from_secs(60);

/// Describes what a node asks only once.
pub(super) fn properties(why: Why, machine: &dyn StateMachine) -> Checked<String> {
    let name = machine.machine_name().unwrap_or("none");
    why.holds("machine_name() has 1 to 64 bytes", (1..=64).contains(&name.len()), format!("{} bytes", name.len()))?;
    Ok(format!(
        "name: {name}, running: {}, never waits: {}, durable: {}, wrapper: {}, access control: {}, longest key: {}",
        machine.is_running(),
        machine.never_waits(),
        machine.has_durable_state(),
        machine.wrapped().is_some(),
        machine.access_control().is_some(),
        machine.store_limits().key_bytes(),
    ))
}

/// The shortcuts of the built-in store agree with its other methods.
pub(super) fn check_reads(why: Why, machine: &dyn StateMachine, script: &Script) -> Checked {
    let Some(key) = script.keys.first().filter(|_| machine.is_key_value()) else { return Ok(()) };
    let query = KvQuery::Get { key: key.clone() };
    if let Some((answer, at)) = why.ok("answer()", machine.answer(&query))? {
        why.equal("answer()", (answer.encode(), at), why.ok("read_at()", machine.read_at(query.encode()))?)?;
    }
    let len = machine.len() as u64;
    why.equal("key_value_counts().keys", machine.key_value_counts().map_or(len, |counts| counts.keys), len)
}

/// Makes the calls of a leader's tick.
pub(super) fn tick(why: Why, machine: &dyn StateMachine, now: Duration, random: &mut Rng) -> Checked {
    machine.leadership(true, now);
    for command in machine.due(now) {
        why.ok("calling check_command() on a command from due()", machine.check_command(&command))?;
    }
    machine.leadership(random.bool(), now);
    Ok(())
}

pub(super) fn scrub(machine: &dyn StateMachine, cancels: bool) -> Checked {
    let mut probe = Probe::new(cancels);
    let scrubbed = machine.scrub(&mut probe);
    probe.judge("scrub()", scrubbed)
}

pub(super) fn release_space(why: Why, machine: &dyn StateMachine) -> Checked {
    crate::model::metrics::check(&machine.store_metrics())?;
    machine.limit_history(1 << 20);
    why.ok("release_space()", machine.release_space())?;
    why.ok("reclaim_space()", machine.reclaim_space(&|| false))
}

/// A watch starts and is cancelled. The suite knows the requests of the built-in store only.
pub(super) fn watch(why: Why, machine: &dyn StateMachine) -> Checked {
    if !machine.is_key_value() {
        machine.end_watches();
        return Ok(());
    }
    let (sender, events) = channel();
    why.ok("watch()", machine.watch(KvWatch::new(KeySpan::ALL).encode(), Box::new(Sink(sender))))?;
    let is_created = receives(&events, |message| matches!(message, WatchMessage::Created { .. }));
    why.holds("watch() confirms the watch", is_created, "no confirmation")?;
    machine.end_watches();
    let is_ended = receives(&events, |message| matches!(message, WatchMessage::Ended(_)));
    why.holds("end_watches() cancels the watch with a reason", is_ended, "no final event")
}

fn receives(events: &Receiver<Bytes>, is_wanted: fn(WatchMessage) -> bool) -> bool {
    std::iter::from_fn(|| events.recv_timeout(HANG).ok())
        .any(|event| WatchMessage::decode_bytes(event).is_ok_and(is_wanted))
}

struct Sink(Sender<Bytes>);

impl WatchSink for Sink {
    fn offer(&mut self, event: Bytes) -> bool {
        self.0.send(event).is_ok()
    }
}
