//! The calls that a node makes on a key-value store at the same time.

use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, KvView, Result, WriteBatch};
use fastrand::Rng;

use super::{Store, expect_value};
use crate::entries::key;
use crate::kv_store_test::call::{KvCall, Map, Replace, Span};
use crate::model::data::noise;
use crate::model::races::{self, Begin, Raced, WHY, blocking, detach};
use crate::model::scrubs::Probe;
use crate::model::{Checked, Checking, Place, is_quick};
use crate::suite::law::held;
use crate::suite::show::Show;

const KEYS: u64 = 80;

pub(crate) fn check(place: &dyn Place<Store>) -> Checking<'_> {
    Box::pin(async move {
        interrupt_scrubs(place).await?;
        write_during_flushes(place).await?;
        let store = place.open_empty(WHY).await?;
        blocking(move || write_during_first_reads(&store)).await?;
        let store = place.open_empty(WHY).await?;
        let has_views = store.in_view(WHY, |_| Ok(()))?.is_some();
        let racing = Racing { store: store.clone(), has_views, keys: (0..KEYS).map(key).collect() };
        let State { map, .. } = races::check(racing, State::default()).await?;
        store.reopened(place, WHY).await?.observe(WHY, &map, &mut Rng::with_seed(1))?;
        held()
    })
}

/// Makes each kind of write while a scrub is paused.
async fn interrupt_scrubs(place: &dyn Place<Store>) -> Checked {
    let (store, mut map, random) = (place.open_empty(WHY).await?, Map::new(), &mut Rng::with_seed(2));
    let value = noise(random, 16_000);
    for kind in [0, 1, 3, 4, 5] {
        store.call(WHY, &mut map, KvCall::puts((0..KEYS).map(|n| (key(n), value.clone()))))?;
        store.call(WHY, &mut map, KvCall::Flush)?;
        let (call, Store(scrubbed), Store(writer)) = (cycle(kind, random), store.clone(), store.clone());
        call.apply(&mut map);
        let doing = format!("scrub() during {}", call.show());
        let mut probe =
            Probe::interrupting(move || WHY.ok(&call.show(), call.run(&*writer).and_then(|()| writer.flush())));
        blocking(move || {
            let result = scrubbed.scrub(&mut probe);
            probe.judge(&doing, result)
        })
        .await?;
        store.observe(WHY, &map, random)?;
    }
    Ok(())
}

/// A write that overlaps one flush must be covered by the next, even if it is the last write.
async fn write_during_flushes(place: &dyn Place<Store>) -> Checked {
    let (mut store, mut map) = (place.open_empty(WHY).await?, Map::new());
    for round in 0..12 {
        let writer = store.clone();
        map = blocking(move || {
            let (random, Store(flushed)) = (&mut Rng::with_seed(round), writer.clone());
            writer.call(WHY, &mut map, KvCall::puts([("large".into(), noise(random, 200_000))]))?;
            let flush = detach(move || WHY.ok("flush() during a write", flushed.flush()));
            for n in 0..1 << (round / 2) {
                std::thread::sleep(Duration::from_micros(random.u64(..200)));
                match flush.try_recv() {
                    Ok(flushed) => return flushed.map(|()| map),
                    Err(_) if round % 4 == 3 => writer.call(WHY, &mut map, cycle(3 + n as usize % 3, random))?,
                    Err(_) => writer.call(WHY, &mut map, KvCall::puts([(key(n), noise(random, 8))]))?,
                }
            }
            flush.recv().expect("the thread always sends its result").map(|()| map)
        })
        .await?;
        WHY.ok("flush()", store.0.flush())?;
        store = store.reopened(place, WHY).await?;
        let observed = store.observe(WHY, &map, &mut Rng::with_seed(round));
        observed
            .map_err(|violation| violation.with_note("after", "writes during a flush, another flush and a reopen"))?;
    }
    Ok(())
}

/// A read that misses a cache must not fill it with a value that has been overwritten in the meantime. That requires a reader to be
/// interrupted in the middle of its call, so there are many.
fn write_during_first_reads(store: &Store) -> Checked {
    let (keys, map, random) = ((0..512).map(key).collect::<Vec<_>>(), &mut Map::new(), &mut Rng::with_seed(3));
    let until = Instant::now() + Duration::from_millis(if is_quick() { 100 } else { 2_000 });
    while Instant::now() < until {
        let [old, new] = [(); 2].map(|()| {
            let value = noise(random, 8);
            KvCall::puts(keys.iter().map(|key| (key.clone(), value.clone())))
        });
        store.call(WHY, map, old)?;
        new.apply(map);
        let read = |keys: &[Bytes]| {
            let (store, keys) = (store.clone(), keys.to_vec());
            detach(move || keys.iter().try_for_each(|key| WHY.ok("get()", store.get(key)).map(drop)))
        };
        let readers: Vec<_> = keys.chunks(128).map(read).collect();
        std::thread::sleep(Duration::from_micros(random.u64(..300)));
        WHY.ok("write()", new.run(&*store.0))?;
        readers.iter().try_for_each(|reader| reader.recv().expect("the thread always sends its result"))?;
        keys.iter().try_for_each(|key| expect_value(WHY, "after a write during other reads, ", store, map, key))?;
    }
    Ok(())
}

/// Every kind of write. Each gives most keys a new value, and removes the others.
fn cycle(kind: usize, random: &mut Rng) -> KvCall {
    let value = Bytes::from(random.u32(..).to_string());
    let (kept, removed): (Vec<_>, Vec<_>) = (0..KEYS).map(key).partition(|_| random.u8(..5) > 0);
    match kind {
        1 => KvCall::DeleteRange(Span::inclusive(key(KEYS / 4), key(KEYS - 5))),
        3..=5 => KvCall::ReplaceAll(Replace::ALL[kind - 3], kept.into_iter().map(|key| (key, value.clone())).collect()),
        8 => KvCall::Flush,
        _ => {
            let mut batch = WriteBatch::new();
            kept.into_iter().for_each(|key| batch.put(key, value.clone()));
            removed.into_iter().for_each(|key| batch.delete(key));
            KvCall::Write(batch)
        }
    }
}

struct Racing {
    store: Store,
    has_views: bool,
    keys: Vec<Bytes>,
}

#[derive(Clone, Default)]
struct State {
    map: Map,
    /// Any of these keys may be gone already, because `delete_range` need not be atomic.
    deleting: Option<Span>,
}

#[derive(Clone, Copy)]
enum Read {
    Get,
    GetMany,
    Scan(Direction),
    View,
    Scrub,
    Flush,
}

const READS: [(Read, &str); 7] = [
    (Read::Get, "get()"),
    (Read::GetMany, "get_many()"),
    (Read::Scan(Direction::Forward), "scan()"),
    (Read::Scan(Direction::Backward), "a backward scan()"),
    (Read::View, "a view"),
    (Read::Scrub, "scrub()"),
    (Read::Flush, "flush()"),
];

impl Racing {
    fn get_each(&self, view: &dyn KvView) -> Checked<Vec<Option<Bytes>>> {
        WHY.ok("get()", self.keys.iter().map(|key| view.get(key)).collect())
    }

    fn scan(&self, view: &dyn KvView, direction: Direction) -> Checked<Vec<Option<Bytes>>> {
        let mut pairs = WHY.ok("scan()", view.scan(KeyRange::ALL, usize::MAX, direction))?;
        if direction == Direction::Backward {
            pairs.reverse();
        }
        let mut pairs = pairs.into_iter().peekable();
        let values = self.keys.iter().map(|key| pairs.next_if(|pair| pair.0 == key).map(|pair| pair.1)).collect();
        WHY.equal("in a scan, the first pair that is unknown or out of order", pairs.next(), None).map(|()| values)
    }

    fn read_view(&self, view: &dyn KvView) -> Checked<Vec<Option<Bytes>>> {
        let values = self.scan(view, Direction::Forward)?;
        let count = values.iter().flatten().count() as u64;
        WHY.equal("in a view, count_keys()", view.count_keys(KeyRange::ALL).unwrap_or(count), count)?;
        WHY.equal("in a view that was scanned before, get()", &self.get_each(view)?, &values).map(|()| values)
    }
}

impl Raced for Racing {
    type State = State;
    type Read = (Read, &'static str);
    /// The value of each key; empty if the call returns none.
    type Answer = Vec<Option<Bytes>>;
    const READS: usize = READS.len();
    const WRITES: usize = 9;

    fn write(&self, kind: usize, state: &State, random: &mut Rng, begin: Begin<'_, State>) -> Result<()> {
        let (call, mut after, mut states) = (cycle(kind, random), state.clone(), Vec::new());
        if let KvCall::DeleteRange(span) = &call {
            states.push(State { deleting: Some(span.clone()), ..state.clone() });
        }
        call.apply(&mut after.map);
        states.push(after);
        begin(call.show(), states);
        let KvCall::ReplaceAll(method, pairs) = call else { return call.run(&*self.store.0) };
        // A snapshot arrives slowly, so that readers run in the middle of it.
        let mut pairs = pairs.into_iter().enumerate().map(|(at, pair)| {
            if at == KEYS as usize / 2 {
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(pair)
        });
        method.run(&*self.store.0, &mut pairs)
    }

    fn choose_read(&self, kind: usize, _: &State, _: &mut Rng) -> Self::Read {
        READS[kind]
    }

    fn read(&self, &(read, name): &Self::Read) -> Checked<Self::Answer> {
        let store = &self.store;
        match read {
            Read::Get => self.get_each(store),
            Read::GetMany => WHY.ok(name, store.0.get_many(&self.keys)),
            Read::Scan(direction) => self.scan(store, direction),
            Read::View => store.in_view(WHY, |view| self.read_view(view)).map(Option::unwrap_or_default),
            Read::Flush => {
                // Flushes without a pause would starve the writer of a store with an unfair lock.
                std::thread::sleep(Duration::from_millis(1));
                WHY.ok(name, store.0.flush()).map(|()| Vec::new())
            }
            Read::Scrub => {
                let mut probe = Probe::new(false);
                let scrubbed = store.0.scrub(&mut probe);
                probe.judge(name, scrubbed).map(|()| Vec::new())
            }
        }
    }

    fn judge(&self, &(read, name): &Self::Read, values: Self::Answer, states: &[&State]) -> Checked {
        let allows = |state: &State, (key, value): (&Bytes, &Option<Bytes>)| {
            state.map.get(key) == value.as_ref()
                || value.is_none() && state.deleting.as_ref().is_some_and(|span| span.range().contains(key))
        };
        let pairs = || self.keys.iter().zip(&values);
        if states.iter().any(|state| pairs().all(|pair| allows(state, pair))) {
            return Ok(());
        }
        if let Some((key, value)) = pairs().find(|pair| !states.iter().any(|state| allows(state, *pair))) {
            let allowed: Vec<_> = states.iter().map(|state| state.map.get(key)).collect();
            return Err(
                WHY.violation(format!("for {}, {name} returns one of {}", key.show(), allowed.show()), value.show())
            );
        }
        let may_mix = matches!(read, Read::Get) || matches!(read, Read::GetMany) && !self.has_views;
        WHY.holds(&format!("{name} reads at a single point in time"), may_mix, "keys from before and after a write")
    }
}
