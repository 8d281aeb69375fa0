//! Reclaims the space of a large deletion while the store is in use.

use std::cell::Cell;

use bytes::Bytes;
use d_engine_core::{WriteBatch, WriteOp};
use fastrand::Rng;

use super::{Store, observe};
use crate::kv_store_test::call::{KvCall, Map};
use crate::model::data::noise;
use crate::model::{Checked, Checking, Place, is_quick};
use crate::suite::law::{Why, held};

const WHY: Why = Why("the node reclaims space in the background, while it applies entries and writes snapshots");
const KEYS: u16 = 512;
/// Bounds the writes during one call.
const WRITES_MAX: usize = 2_000;

pub(crate) fn check(place: &dyn Place<Store>) -> Checking<'_> {
    Box::pin(async move {
        let (store, map, random) = (place.open_empty(WHY).await?, &mut Map::new(), &mut Rng::with_seed(1));
        let is_small = is_quick() && (store.0.is_volatile() || store.0.memory_bytes().is_some());
        let value = noise(random, store.0.store_limits().value_bytes().min(if is_small { 100 } else { 48_000 }));
        for first in (0..KEYS).step_by(64) {
            store.call(WHY, map, KvCall::puts((first..first + 64).map(|number| (key(number), value.clone()))))?;
        }
        store.call(WHY, map, KvCall::Flush)?;
        let ops = (0..KEYS).filter(|number| number % 32 != 31).map(|number| WriteOp::Delete(key(number))).collect();
        store.call(WHY, map, KvCall::Write(WriteBatch { ops }))?;
        store.call(WHY, map, KvCall::Flush)?;

        for polls in [0, 1] {
            reclaim_during_writes(&store, map, random, polls)?;
        }
        let before = map.clone();
        store.in_view(WHY, |view| {
            reclaim_during_writes(&store, map, random, usize::MAX)?;
            observe(WHY, "in a view from before reclaim_space(), ", view, &before, random)
        })?;
        reclaim_during_writes(&store, map, random, usize::MAX)?;
        store.call(WHY, map, KvCall::Flush)?;
        store.reopened(place, WHY).await?.observe(WHY, map, random)?;
        held()
    })
}

/// The call is cancelled once it has asked `polls` times.
fn reclaim_during_writes(store: &Store, map: &mut Map, random: &mut Rng, polls: usize) -> Checked {
    let live_bytes = map.iter().map(|(key, value)| (key.len() + value.len() + 64) as u64).sum();
    std::thread::scope(|scope| {
        let reclaiming = scope.spawn(|| {
            let asked = Cell::new(0);
            store.0.reclaim_space(live_bytes, &|| asked.replace(asked.get() + 1) >= polls)
        });
        for _ in (0..WRITES_MAX).take_while(|_| !reclaiming.is_finished()) {
            let mut batch = WriteBatch::new();
            batch.put(key(random.u16(..4 * KEYS)), noise(random, 8));
            batch.delete(key(random.u16(..4 * KEYS)));
            store.call(WHY, map, KvCall::Write(batch))?;
            // Spreads the writes over the call.
            std::thread::sleep(std::time::Duration::from_micros(200));
        }
        WHY.ok("reclaim_space()", reclaiming.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    store.observe(WHY, map, random)
}

fn key(number: u16) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}
