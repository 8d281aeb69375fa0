//! The steps of a storage engine's histories.

use async_trait::async_trait;
use d_engine_core::{Entry, EntryKind, Error, LogId};
use fastrand::Rng;

use super::{Engine, slice, some_index};
use crate::entries::membership;
use crate::model::data::{neighbour, one_of, payload};
use crate::model::histories::{self, Model, Step};
use crate::model::scrubs::Probe;
use crate::model::{Checked, Checking, Place};
use crate::storage_engine_test::subject::{LogCall, LogState, next_vote};
use crate::suite::law::Why;
use crate::suite::show::Show;

const WHY: Why = Why("a running node can call the methods of the log and the hard state in any order");

pub(crate) fn check(place: &dyn Place<Engine>) -> Checking<'_> {
    Box::pin(async move { histories::check(&Histories(place)).await })
}

struct Histories<'a>(&'a dyn Place<Engine>);

#[derive(Clone, Copy)]
enum Kind {
    Write(fn(&LogState, &mut Rng) -> LogCall),
    Save,
    Maintain,
    Reopen,
}

#[async_trait]
impl Model for Histories<'_> {
    type Kind = Kind;
    const KINDS: &'static [(Kind, usize)] = &[
        (Kind::Write(append), 12),
        (Kind::Write(append_with_a_wrong_index), 2),
        (Kind::Write(|log, random| LogCall::Truncate(some_index(log, random))), 4),
        (Kind::Write(replace), 5),
        (Kind::Write(purge), 4),
        (Kind::Write(install), 2),
        (Kind::Write(|_, _| LogCall::Reset), 1),
        (Kind::Write(|_, _| LogCall::Flush), 3),
        (Kind::Save, 5),
        (Kind::Maintain, 2),
        (Kind::Reopen, 6),
    ];

    async fn replay(&self, steps: &[Step<Kind>], calls: &mut Vec<String>) -> Checked {
        let (mut engine, mut state) = Engine::empty(self.0, WHY).await?;
        let promises = |engine: &Engine| (engine.log.is_write_durable(), engine.log.store_limits());
        let promised = promises(&engine);
        for step in steps {
            let random = &mut Rng::with_seed(step.seed);
            match step.kind {
                Kind::Write(choose) => {
                    let call = choose(&state.log, random);
                    calls.push(call.show());
                    match refusal(&state.log, &call) {
                        Some((name, is_it)) => WHY.refused(&call.show(), call.run(&*engine.log).await, name, is_it)?,
                        None => engine.call(WHY, &mut state, call).await?,
                    }
                }
                Kind::Save => {
                    let vote = next_vote(state.vote, random.u64(..), random);
                    calls.push(format!("save_hard_state({})", vote.show()));
                    WHY.ok("save_hard_state()", engine.meta.save_hard_state(&vote))?;
                    state.vote = Some(vote);
                }
                Kind::Maintain => {
                    calls.push("scrub(), clear_doubt() and MetaStore::flush()".into());
                    maintain(&engine, random.bool()).await?;
                }
                Kind::Reopen => {
                    calls.push("reopen".into());
                    engine = engine.reopened(self.0, WHY).await?;
                }
            }
            if step.is_observed {
                engine.observe(WHY, &state, random, 3).await?;
                WHY.holds(
                    "is_write_durable() and store_limits() are constant",
                    promises(&engine) == promised,
                    "a change",
                )?;
            }
        }
        Ok(())
    }
}

async fn maintain(Engine { log, meta, .. }: &Engine, cancels: bool) -> Checked {
    let (mut of_log, mut of_meta) = (Probe::new(cancels), Probe::new(cancels));
    let scrubbed = (log.scrub(&mut of_log).await, meta.scrub(&mut of_meta));
    of_log.judge("LogStore::scrub()", scrubbed.0)?;
    of_meta.judge("MetaStore::scrub()", scrubbed.1)?;
    WHY.ok("clear_doubt()", log.clear_doubt().await)?;
    WHY.ok("MetaStore::flush()", meta.flush())
}

type Refusal = (&'static str, fn(&Error) -> bool);

/// The error with which the store must reject a call.
fn refusal(log: &LogState, call: &LogCall) -> Option<Refusal> {
    let next = log.last().index + 1;
    let gap: Refusal = ("NotContiguous", |error| matches!(error, Error::NotContiguous { .. }));
    match call {
        LogCall::Truncate(from) | LogCall::ReplaceFrom(from, _) if *from <= log.purged.index => {
            Some(("Compacted", |error| matches!(error, Error::Compacted { .. })))
        }
        LogCall::ReplaceFrom(from, _) if *from > next => Some(gap),
        LogCall::Persist(entries) if Entry::check_contiguous(next, entries).is_err() => Some(gap),
        _ => None,
    }
}

fn entries(random: &mut Rng, from: u64, count: u64, mut term: u64) -> Vec<Entry> {
    let entry = |index| {
        term += u64::from(random.u8(..8) == 0);
        match random.u8(..12) {
            0 => Entry::new(index, term, EntryKind::Noop, payload(random)),
            1 | 2 => Entry::new(index, term, EntryKind::Membership, membership(random.u64(1..4)).encode()),
            // A value may look like a record of the log.
            3 => Entry::new(index, term, EntryKind::Command, Entry::new(index + 1, term, EntryKind::Noop, []).encode()),
            _ => Entry::new(index, term, EntryKind::Command, payload(random)),
        }
    };
    (from..from + count).map(entry).collect()
}

fn append(log: &LogState, random: &mut Rng) -> LogCall {
    let count = one_of(random, &[0, 1, 1, 1, 2, 3, 4, 5, 8, 12, 16, 70]);
    LogCall::Persist(entries(random, log.last().index + 1, count, log.last().term.max(1)))
}

fn append_with_a_wrong_index(log: &LogState, random: &mut Rng) -> LogCall {
    let (next, term) = (log.last().index + 1, log.last().term + 1);
    let mut batch = entries(random, next, 4, term);
    match random.usize(..6) {
        at @ 0..3 => drop(batch.remove(at)),
        3 => batch.swap(1, 2),
        4 => batch[2] = batch[1].clone(),
        _ => batch.insert(0, log.entries.last().unwrap_or(&batch[0]).clone()),
    }
    LogCall::Persist(batch)
}

/// The new suffix may have a lower term than the old one, or differ from it in a single field.
fn replace(log: &LogState, random: &mut Rng) -> LogCall {
    let from = some_index(log, random);
    let (old, term) = (slice(log, from, u64::MAX), slice(log, 0, from - 1).last().map_or(log.purged, Entry::id).term);
    let renewed = |entry: &Entry| Entry::new(entry.index, entry.term + 1, entry.kind, &entry.data);
    let new = match (random.u64(..8), old) {
        (0, [_, ..]) => old.iter().map(renewed).collect(),
        (1, [_, ..]) => old[..random.usize(..old.len().min(3))].to_vec(),
        (2, [old, ..]) => vec![Entry::new(from, old.term + 1, EntryKind::Command, neighbour(random, &old.data))],
        (count, _) => entries(random, from, count + 1, term + 1),
    };
    LogCall::ReplaceFrom(from, new)
}

fn purge(log: &LogState, random: &mut Rng) -> LogCall {
    let index = some_index(log, random);
    LogCall::Purge(slice(log, index, index).first().map_or(LogId::new(log.last().term.max(1), index), Entry::id))
}

/// Installs a snapshot that conflicts with the log, or ends just before indexes need another digit or byte.
fn install(log: &LogState, random: &mut Rng) -> LogCall {
    let round = one_of(random, &[100, 1 << 8, 1_000, 1 << 16, 1_000_000, 1 << 31, 1 << 32, 1 << 53, 1 << 62]);
    let index = if random.bool() { some_index(log, random) } else { round - random.u64(1..4) };
    LogCall::Purge(LogId::new(log.last().term + one_of(random, &[1, 1, 1 << 32]), index))
}
