//! Laws of digests, which consistency checks compare between replicas.

use d_engine_core::{DigestView, Entry, EntryKind, Error, StateDigest, StateMachine};

use super::{StateMachineBuilder, TERM, apply, commands, emptied, fresh, overwrites, reopen};
use crate::state_machine_test::snapshots::{install, take};
use crate::suite::law::{LawResult, Violation, Why, held, not_checked};

const NO_DIGEST: &str = "the state machine offers no digest, so consistency checks compare only its responses";
const FALSE_ALARM: Why = Why("a replica whose digest differs from the majority's stops, even if its state is correct");

/// The digest does not depend on how the entries were split into chunks, on a reopen, or on a snapshot.
pub async fn equal_states_have_equal_digests<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = FALSE_ALARM;
    let log = [commands(builder, 1..=40), overwrites(builder, 41, 20)].concat();
    let mut machine = fresh(builder, why).await?;
    why.ok("applying entries in one chunk", machine.apply(log.clone()).await)?;
    let Some(expected) = digest(why, &*machine)? else { return not_checked(NO_DIGEST) };
    let snapshot = take(why, &*machine).await?;

    drop(machine);
    machine = fresh(builder, why).await?;
    for chunk in log.chunks(7) {
        why.ok("applying entries in small chunks", machine.apply(chunk.to_vec()).await)?;
    }
    expect(why, "after applying the same entries in other chunks", digest(why, &*machine)?, expected)?;
    if !builder.is_volatile() {
        why.ok("flush()", machine.flush())?;
        machine = reopen(builder, why, machine).await?;
        expect(why, "after flushing and reopening the state machine", digest(why, &*machine)?, expected)?;
    }
    if let Some(snapshot) = snapshot {
        machine = emptied(builder, why, machine).await?;
        install(why, &*machine, &snapshot).await?;
        expect(why, "after installing a snapshot of the same state", digest(why, &*machine)?, expected)?;
    }
    held()
}

/// States that a read can tell apart have different digests.
pub async fn different_states_have_different_digests<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("a consistency check cannot find a difference that the digest does not cover");
    let mut seen = Vec::new();
    for command in [builder.command(3), builder.overwrite(3), builder.command(9), builder.command(1_000)] {
        let machine = fresh(builder, why).await?;
        let mut log = commands(builder, 1..=5);
        log[2] = Entry::new(3, TERM, EntryKind::Command, command);
        why.ok("applying five commands", machine.apply(log).await)?;
        let Some(found) = digest(why, &*machine)? else { return not_checked(NO_DIGEST) };
        let value = builder.key(3).and_then(|key| machine.get(&key).ok());
        let read = (value, machine.read_at(builder.question()).ok());
        let is_covered = seen.iter().all(|(other_read, other)| *other_read == read || *other != found);
        why.holds("the digest changes if one of five commands has another effect", is_covered, "the same digest")?;
        seen.push((read, found));
    }
    held()
}

/// A digest describes the state at the call of `begin_digest`, and a digest that is cancelled or abandoned has no effect.
pub async fn a_digest_holds_its_moment<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = FALSE_ALARM;
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=40).await?;
    let Some(expected) = digest(why, &*machine)? else { return not_checked(NO_DIGEST) };
    drop(begin(why, &*machine)?);
    if let Some(view) = begin(why, &*machine)? {
        let mut calls = 0;
        let result = view.digest(&mut |_| {
            calls += 1;
            Err(Error::backend("cancelled"))
        });
        let is_prompt = calls == 0 || calls == 1 && result.is_err();
        Why("a node waits for the digest to be cancelled before it shuts down").holds(
            "digest() returns an error as soon as pace() fails",
            is_prompt,
            format!("{calls} calls of pace(), and the result {result:?}"),
        )?;
    }
    let view = begin(why, &*machine)?;
    apply(builder, why, &*machine, 41..=45).await?;
    why.ok("changing the values captured by the view", machine.apply(overwrites(builder, 46, 40)).await)?;
    expect(why, "although entries were applied after begin_digest()", finish(why, view)?, expected)?;
    held()
}

pub(super) fn digest(why: Why, machine: &dyn StateMachine) -> Result<Option<StateDigest>, Violation> {
    finish(why, begin(why, machine)?)
}

fn begin(why: Why, machine: &dyn StateMachine) -> Result<Option<Box<dyn DigestView>>, Violation> {
    why.ok("begin_digest()", machine.begin_digest())
}

fn finish(why: Why, view: Option<Box<dyn DigestView>>) -> Result<Option<StateDigest>, Violation> {
    view.map(|view| why.ok("digest()", view.digest(&mut |_| Ok(())))).transpose()
}

fn expect(why: Why, when: &str, found: Option<StateDigest>, expected: StateDigest) -> Result<(), Violation> {
    let shown = if found.is_some() { "a different digest" } else { "no digest" };
    why.holds(&format!("the digest is the same {when}"), found == Some(expected), shown)
}
