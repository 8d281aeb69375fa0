//! The steps of a key-value store's histories.

use async_trait::async_trait;
use d_engine_core::{Error, KvView, WriteBatch};
use fastrand::Rng;

use super::{Store, expect_value, observe, revisions, some_key, some_span};
use crate::kv_store_test::call::{KvCall, Map, Replace};
use crate::model::data::{neighbour, one_of, payload};
use crate::model::histories::{self, Model, Step};
use crate::model::scrubs::Probe;
use crate::model::{Checked, Checking, Place};
use crate::suite::law::Why;
use crate::suite::show::Show;

const WHY: Why = Why("a state machine can call the store's methods in any order");

pub(crate) fn check(place: &dyn Place<Store>) -> Checking<'_> {
    Box::pin(async move {
        let outcome = histories::check(&Histories(place)).await?;
        revisions::check(&place.open_empty(WHY).await?).map(|()| outcome)
    })
}

struct Histories<'a>(&'a dyn Place<Store>);

type Choose = fn(&Map, &mut Rng) -> KvCall;

#[derive(Clone, Copy)]
enum Kind {
    Write(Choose),
    WriteUnderViews,
    FailToReplace,
    Scrub,
    Reopen,
}

#[async_trait]
impl Model for Histories<'_> {
    type Kind = Kind;
    const KINDS: &'static [(Kind, usize)] = &[
        (Kind::Write(write), 16),
        (Kind::Write(delete_range), 4),
        (Kind::Write(replace), 2),
        (Kind::Write(flush), 3),
        (Kind::WriteUnderViews, 2),
        (Kind::FailToReplace, 1),
        (Kind::Scrub, 1),
        (Kind::Reopen, 4),
    ];

    async fn replay(&self, steps: &[Step<Kind>], calls: &mut Vec<String>) -> Checked {
        let (mut store, mut map, mut is_durable) = (self.0.open_empty(WHY).await?, Map::new(), true);
        let promises = |Store(store): &Store| {
            (store.never_waits(), store.copies_short_values(), store.store_limits(), store.memory_bytes().is_some())
        };
        let promised = promises(&store);
        for step in steps {
            let (random, before) = (&mut Rng::with_seed(step.seed), map.clone());
            match step.kind {
                Kind::Write(choose) => {
                    let call = choose(&map, random);
                    calls.push(call.show());
                    is_durable = call.is_durable();
                    store.call(WHY, &mut map, call)?;
                }
                Kind::WriteUnderViews => {
                    is_durable = false;
                    write_under_views(&store, &mut map, random, calls, 2)?;
                }
                Kind::FailToReplace => {
                    if !is_usable_after_a_failed_replacement(&store, &map, random, calls)? {
                        let keeps_contents = is_durable && !store.0.is_volatile();
                        drop(store);
                        calls.push(if keeps_contents { "reopen" } else { "open an empty store" }.into());
                        (store, map) = match keeps_contents {
                            true => (self.0.reopen(WHY).await?, map),
                            false => (self.0.open_empty(WHY).await?, Map::new()),
                        };
                    }
                }
                Kind::Scrub => {
                    calls.push("scrub()".into());
                    let mut probe = Probe::new(random.bool());
                    let scrubbed = store.0.scrub(&mut probe);
                    probe.judge("scrub()", scrubbed)?;
                    // Either result is valid, but asking must change nothing.
                    store.0.is_congested();
                    store.0.is_bloated();
                    store.0.reclaim_limit(0);
                    crate::model::metrics::check(&store.0.store_metrics())?;
                    calls.push("reclaim_space(0)".into());
                    WHY.ok("reclaim_space(0)", store.0.reclaim_space(0, &|| false))?;
                }
                Kind::Reopen => {
                    if !std::mem::replace(&mut is_durable, true) {
                        calls.push("flush()".into());
                        WHY.ok("flush()", store.0.flush())?;
                    }
                    calls.push("reopen".into());
                    store = store.reopened(self.0, WHY).await?;
                }
            }
            if step.is_observed {
                store.observe(WHY, &map, random)?;
                expect_changes(&store, &before, &map, &map, "")?;
                WHY.holds(
                    "the properties that the store declares are constant",
                    promises(&store) == promised,
                    "a change",
                )?;
            }
        }
        Ok(())
    }
}

/// Reads each key that differs between two states, where a stale cache would show.
fn expect_changes(view: &dyn KvView, old: &Map, new: &Map, expected: &Map, place: &str) -> Checked {
    let removed = old.keys().filter(|key| !new.contains_key(*key));
    let written = new.iter().filter(|(key, value)| old.get(*key) != Some(value)).map(|(key, _)| key);
    removed.chain(written).try_for_each(|key| expect_value(WHY, place, view, expected, key))
}

/// Writes while views of different ages are open. A view is first read after the writes, in case it is created lazily.
fn write_under_views(store: &Store, map: &mut Map, random: &mut Rng, calls: &mut Vec<String>, views: u8) -> Checked {
    let viewed = store.in_view(WHY, |view| {
        calls.push("open a view".into());
        let then = map.clone();
        for is_first in [true, false] {
            let call = match one_of::<Choose>(random, &[write, write, write, delete_range, replace, flush])(map, random)
            {
                // A store that never holds two states may wait for its views.
                KvCall::ReplaceAll(_, pairs) => KvCall::ReplaceAll(Replace::Atomically, pairs),
                call => call,
            };
            calls.push(call.show());
            store.call(WHY, map, call)?;
            if is_first && views > 1 {
                write_under_views(store, map, random, calls, views - 1)?;
            }
        }
        observe(WHY, "in the open view, ", view, &then, random)?;
        expect_changes(view, &then, map, &then, "in the open view, ")?;
        calls.push("close the view".into());
        Ok(())
    });
    viewed.map(drop)
}

fn is_usable_after_a_failed_replacement(
    store: &Store,
    map: &Map,
    random: &mut Rng,
    calls: &mut Vec<String>,
) -> Checked<bool> {
    let (method, pairs) = (one_of(random, &Replace::ALL), pairs(map, random));
    let doing = format!("{}({} pairs, then an error)", method.name(), pairs.len());
    calls.push(doing.clone());
    let mut pairs = pairs.into_iter().map(Ok).chain([Err(Error::corrupt("error injected by the test suite"))]);
    match method.run(&*store.0, &mut pairs) {
        Err(Error::Poisoned { .. }) if method != Replace::Atomically => Ok(false),
        result => {
            WHY.refused(&doing, result, "that error", |error| matches!(error, Error::Corrupt { .. })).map(|()| true)
        }
    }
}

/// Some operations repeat the previous key, and some values hardly differ from the stored one.
fn write(map: &Map, random: &mut Rng) -> KvCall {
    let (mut batch, mut key) = (WriteBatch::new(), some_key(map, random));
    for _ in 0..one_of(random, &[0, 1, 1, 1, 2, 2, 3, 4, 4, 12, 30, 90]) {
        match (random.u8(..8), map.get(&key)) {
            (0 | 1, _) => batch.delete(key.clone()),
            (2, Some(old)) => batch.put(key.clone(), old.clone()),
            (3, Some(old)) => batch.put(key.clone(), neighbour(random, old)),
            _ => batch.put(key.clone(), payload(random)),
        }
        if random.u8(..4) > 0 {
            key = some_key(map, random);
        }
    }
    KvCall::Write(batch)
}

fn delete_range(map: &Map, random: &mut Rng) -> KvCall {
    KvCall::DeleteRange(some_span(map, random))
}

fn replace(map: &Map, random: &mut Rng) -> KvCall {
    KvCall::ReplaceAll(one_of(random, &Replace::ALL), pairs(map, random))
}

fn flush(_: &Map, _: &mut Rng) -> KvCall {
    KvCall::Flush
}

fn pairs(map: &Map, random: &mut Rng) -> Map {
    (0..one_of(random, &[0, 1, 5, 20, 200])).map(|_| (some_key(map, random), payload(random))).collect()
}
