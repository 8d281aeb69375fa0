//! The law for chunks that are large enough for a state machine to sort, split or parallelize them.

use d_engine_core::{Entry, EntryKind};

use super::{Contents, StateMachineBuilder, TERM, fresh};
use crate::suite::law::{LawResult, Why, held};

const ITEMS: u64 = 211;
/// More than 4,096 entries in total. The number is even, so that each item ends with another value than it starts with.
const ROUNDS: u64 = 20;
/// Small enough that even an unstable sort keeps the order.
const SMALL_CHUNK: usize = 16;

/// One chunk of thousands of entries produces the same results, in the same order, and the same state as small chunks.
pub async fn large_chunks_do_not_matter<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("under load and after a restart, a chunk has thousands of entries; each caller must still receive \
        the result of its own entry, and all replicas must reach the same state");
    let command = |n: u64| match builder.failing_command() {
        Some(failing) if n % 97 == 96 => failing,
        _ if (n / ITEMS).is_multiple_of(2) => builder.command(n % ITEMS + 1),
        _ => builder.overwrite(n % ITEMS + 1),
    };
    let history: Vec<Entry> =
        (0..ITEMS * ROUNDS).map(|n| Entry::new(n + 1, TERM, EntryKind::Command, command(n))).collect();

    let machine = fresh(builder, why).await?;
    let mut expected = Vec::new();
    for chunk in history.chunks(SMALL_CHUNK) {
        expected.extend(why.ok("apply()", machine.apply(chunk.to_vec()).await)?);
    }
    let contents = Contents::of(builder, why, &*machine, ITEMS)?;
    drop(machine);

    let machine = fresh(builder, why).await?;
    let when = format!("with {} entries in one chunk instead of chunks of {SMALL_CHUNK}", history.len());
    let results = why.ok("applying a large chunk", machine.apply(history).await)?;
    why.equal(&format!("{when}, the result of apply()"), results, expected)?;
    contents.expect(builder, why, &*machine, &when)?;
    held()
}
