//! The cost of history in the steady state, in which compaction removes as many changes as the puts add.

use std::hint::black_box;
use std::time::Instant;

use d_engine_core::command::{KeySpan, KvRange};
use d_engine_core::{Entry, KvAnswer, KvCommand, KvQuery, StateMachine};

use crate::figures::{Target, median, report};
use crate::replica::{LARGE, Replica, Store, key};
use crate::{KEYS, allocations};

const PUTS_PER_CHUNK: u64 = 100;
const RETAINED: u64 = 1_000_000;
const HOT_VERSIONS: u64 = 100_000;

pub(crate) fn measure() {
    let chunks = RETAINED / PUTS_PER_CHUNK;
    let puts = |replica: &mut Replica| replica.some_puts(PUTS_PER_CHUNK as usize, KEYS, LARGE);
    let compacting = |replica: &mut Replica| -> Vec<Entry> {
        let revision = replica.machine.key_value_counts().unwrap().revision - RETAINED;
        [vec![replica.entry(&KvCommand::Compact { revision })], puts(replica)].concat()
    };
    let (mut with, mut without) = (with_history(KEYS), Replica::with_keys(Store::Mem, KEYS, LARGE));
    // Fills the buffer for watchers, which would otherwise count as history.
    with.timed(chunks / 10, puts);
    allocations::count();
    with.timed(chunks, puts);
    let bytes = allocations::live() as f64 / RETAINED as f64;
    allocations::stop();
    report("memory per retained change of a 256-byte value", bytes, "bytes", Target::Below(310.0));
    let rounds: Vec<_> = (0..5).map(|_| [with.timed(chunks, compacting), without.timed(chunks, puts)]).collect();
    for (side, name) in ["a put with history, while compacting", "a put without history"].into_iter().enumerate() {
        let micros = rounds.iter().map(|round| round[side].as_secs_f64() * 1e6 / RETAINED as f64);
        report(name, median(micros.collect()), "µs", Target::None);
    }

    let mut hot = with_history(1);
    hot.timed(HOT_VERSIONS / PUTS_PER_CHUNK, |replica| replica.some_puts(PUTS_PER_CHUNK as usize, 1, LARGE));
    let ratios = (0..5).map(|_| read_seconds(&mut hot, true) / read_seconds(&mut hot, false));
    report(
        "a past read of a key with 100,000 versions ÷ a present read",
        median(ratios.collect()),
        "times",
        Target::Below(5.0),
    );
}

fn with_history(keys: u64) -> Replica {
    let mut replica = Replica::with_keys(Store::Mem, keys, LARGE);
    let on = replica.entry(&KvCommand::HistoryLimit { keep_ms: Some(0) });
    replica.apply(vec![on]);
    replica
}

fn read_seconds(replica: &mut Replica, is_past: bool) -> f64 {
    let (mut range, began) = (KvRange::new(KeySpan::key(key(0))), Instant::now());
    for _ in 0..200_000 {
        range.revision = if is_past { 1 + replica.random(HOT_VERSIONS) } else { 0 };
        let (answer, _) = black_box(replica.machine.answer(&KvQuery::Range(range.clone())).unwrap().unwrap());
        assert!(matches!(answer, KvAnswer::Range { records, .. } if records.len() == 1));
    }
    began.elapsed().as_secs_f64()
}
