//! The law of reads during `apply`.

use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Error, StateMachine};

use super::{StateMachineBuilder, apply, fresh};
use crate::race::Race;
use crate::suite::law::{LawResult, Violation, Why, held, not_checked};

/// Commands of a chunk: enough that a machine which shows them one by one is caught at it.
const CHUNK: u64 = 100;
const CHUNKS: u64 = 100;

/// Reads that run concurrently with `apply` never see a partial chunk, and see everything up to `last_applied`.
pub async fn reads_never_see_half_a_chunk<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("reads run concurrently on the callers' threads, so a partially applied chunk exposes an \
        inconsistent state");
    let Some(keys) = (1..=CHUNK * (CHUNKS + 1)).map(|n| builder.key(n)).collect::<Option<Vec<_>>>() else {
        return not_checked("the builder provides no keys");
    };
    let machine = fresh(builder, why).await?;
    let (race, keys) = (Arc::new(Race::new(CHUNKS)), Arc::new(keys));
    let readers = [(); 2].map(|()| {
        let (machine, race, keys) = (machine.clone(), race.clone(), keys.clone());
        tokio::task::spawn_blocking(move || read_until(&*machine, why, &keys, &race))
    });
    let (part, mut applied) = (race.join(), Ok(()));
    while applied.is_ok()
        && let Some(chunk) = race.next_write()
    {
        applied = apply(builder, why, &*machine, chunk * CHUNK + 1..=(chunk + 1) * CHUNK).await;
        tokio::task::yield_now().await;
    }
    drop(part);
    let mut seen = Vec::new();
    for reader in readers {
        seen.push(reader.await);
    }
    applied?;
    for read in seen {
        read.map_err(|panic| why.violation("reads during apply() do not panic", panic.to_string()))??;
    }
    held()
}

fn read_until(machine: &dyn StateMachine, why: Why, keys: &[Bytes], race: &Race) -> Result<(), Violation> {
    let _part = race.join();
    let has = |at: usize| -> Result<bool, Error> { Ok(machine.get(&keys[at])?.is_some()) };
    while race.next_read() {
        let seen = machine.last_applied().index as usize;
        why.holds("last_applied() advances by whole chunks", seen.is_multiple_of(CHUNK as usize), seen.to_string())?;
        if seen > 0 {
            let there = why.ok("calling get() during apply()", has(seen - 1))?;
            why.holds(
                "the effects of all entries up to last_applied() are visible",
                there,
                format!("entry {seen} has no visible effect"),
            )?;
        }
        let next = [seen, seen + CHUNK as usize - 1];
        for [one, other] in [next, [next[1], next[0]]] {
            let whole = !why.ok("calling get() during apply()", has(one))?
                || why.ok("calling get() during apply()", has(other))?;
            let found = format!("entry {} is visible, but entry {} is not", one + 1, other + 1);
            why.holds("a chunk becomes visible atomically", whole, found)?;
        }
    }
    Ok(())
}
