//! Laws of an open store: reads return what was written, in byte order.

use std::ops::Bound;

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvStore, SHORT_VALUE_MAX, WriteBatch};

use super::{KvStoreBuilder, Pair, content, expect_content, fresh, numbered, of_every_kind, pair, puts};
use crate::race::Race;
use crate::suite::law::{LawResult, Violation, Why, held, not_checked};
use crate::suite::show::Show;

/// A new store is empty.
pub async fn a_new_store_is_empty<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("leftover data would become part of this replica's state and make it diverge from the other \
        replicas");
    let store = fresh(builder, why).await?;
    expect_content(&*store, why, "in a new store", &[])?;
    why.equal("in a new store, get()", why.ok("get()", store.get(b"key"))?, None)?;
    held()
}

/// Keys and values are read back byte for byte. An empty value is distinct from a missing key.
pub async fn what_is_written_is_read<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("if the store alters a value, this replica returns different results than the other replicas");
    let store = fresh(builder, why).await?;
    let written = of_every_kind(&*store);
    why.ok("write()", store.write(puts(&written)))?;
    expect_content(&*store, why, "after writing keys and values of various sizes", &written)?;
    why.equal("the result of get() for a prefix of a stored key", why.ok("get()", store.get(b"empt"))?, None)?;
    why.equal(
        "the result of get() for a stored key with a byte appended",
        why.ok("get()", store.get(b"empty\0"))?,
        None,
    )?;

    why.ok("overwriting a key", store.write(puts(&[pair("empty", "full")])))?;
    why.equal("after overwriting a key, get()", why.ok("get()", store.get(b"empty"))?, Some("full".into()))?;
    let mut removal = WriteBatch::new();
    removal.delete("empty");
    removal.delete("was never there");
    why.ok("deleting an existing key and a missing key in one batch", store.write(removal))?;
    let left: Vec<Pair> = written.iter().filter(|(key, _)| key != "empty").cloned().collect();
    expect_content(&*store, why, "after a delete", &left)?;

    if store.copies_short_values() {
        let why = Why(
            "if copies_short_values() returns true, the caller passes slices of a shared buffer, and retaining one \
                slice keeps the whole buffer alive",
        );
        let block = Bytes::from(vec![b'b'; SHORT_VALUE_MAX]);
        why.ok(
            "write()",
            store.write(puts(&[(block.slice(..8), block.clone()), (block.slice(1..), block.slice(..8))])),
        )?;
        why.equal("after write() returns, the result of is_unique() on the caller's buffer", block.is_unique(), true)?;
    }
    held()
}

/// If a batch writes a key twice, the later write wins.
pub async fn a_batch_applies_in_order<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("the state machine writes each chunk of commands as one batch, so writes must be applied in order");
    let store = fresh(builder, why).await?;
    why.ok("write()", store.write(puts(&[pair("c", "old")])))?;
    let mut batch = WriteBatch::new();
    batch.put("a", "1");
    batch.put("a", "2");
    batch.put("b", "1");
    batch.delete("b");
    batch.delete("c");
    batch.put("c", "new");
    batch.delete("d");
    batch.put("d", "");
    why.ok("writing a batch that contains duplicate keys", store.write(batch))?;
    let expected = [pair("a", "2"), pair("c", "new"), pair("d", "")];
    expect_content(&*store, why, "after writing a batch that contains duplicate keys", &expected)?;
    why.ok("writing an empty batch", store.write(WriteBatch::new()))?;
    expect_content(&*store, why, "after writing an empty batch", &expected)?;
    held()
}

/// The later write also wins in a batch of thousands of writes, which a store may sort or split.
pub async fn a_large_batch_applies_in_order<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("a replica that catches up writes larger batches than the others, and must reach the same state");
    let store = fresh(builder, why).await?;
    let rounds: Vec<Vec<Pair>> = (1..=20).map(|round| numbered(250, &format!("round {round}"))).collect();
    let mut batch = puts(rounds.iter().flatten());
    let (deleted, left) = rounds[19].split_at(50);
    deleted.iter().for_each(|(key, _)| batch.delete(key.clone()));
    why.ok("writing a large batch", store.write(batch))?;
    expect_content(&*store, why, "after one batch that writes 250 keys 20 times and then deletes 50 of them", left)?;
    held()
}

/// `delete_range` deletes the keys in its range and no others.
pub async fn delete_range_deletes_exactly_its_range<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why =
        Why("a log in a key-value store is purged with delete_range(), which must keep the other entries and the \
        vote");
    let store = fresh(builder, why).await?;
    let mut left = numbered(300, "value");
    why.ok("write()", store.write(puts(&left)))?;
    let keys: Vec<Bytes> = left.iter().map(|(key, _)| key.clone()).collect();
    for (start, end) in [
        (Bound::Included(&keys[9][..]), Bound::Excluded(&keys[5][..])),
        (Bound::Included(&keys[20][..]), Bound::Excluded(&keys[170][..])),
        (Bound::Excluded(&keys[200][..]), Bound::Included(&keys[210][..])),
        (Bound::Unbounded, Bound::Included(&keys[3][..])),
        (Bound::Excluded(&keys[290][..]), Bound::Unbounded),
    ] {
        let range = KeyRange { start, end };
        let doing = format!("delete_range({})", range.show());
        why.ok(&doing, store.delete_range(range))?;
        left.retain(|(key, _)| !range.contains(key));
        expect_content(&*store, why, &format!("after {doing}"), &left)?;
    }
    held()
}

const KEYS: [&[u8]; 10] = [b"\0", b"a", b"a\0", b"aa", b"ab", b"b", b"b\xff", b"c", b"\xc3\xa9", b"\xff\xff"];
const BETWEEN: [&[u8]; 3] = [b"", b"a\x01", b"zz"];

/// A scan returns exactly the keys in its range, in the requested direction, up to the limit.
pub async fn scans_follow_byte_order<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("a range read must return the same result on every replica, regardless of its backend");
    let store = fresh(builder, why).await?;
    let written: Vec<Pair> = KEYS.iter().map(|key| pair(*key, "value")).collect();
    why.ok("writing keys in descending order", store.write(puts(written.iter().rev())))?;
    let both = |key: &'static [u8]| [Bound::Included(key), Bound::Excluded(key)];
    let ends = || KEYS.into_iter().chain(BETWEEN).flat_map(both).chain([Bound::Unbounded]);
    for start in ends() {
        for end in ends() {
            for direction in [Direction::Forward, Direction::Backward] {
                expect_scan(&*store, why, &written, KeyRange { start, end }, direction)?;
            }
        }
    }
    held()
}

fn expect_scan<S: KvStore>(
    store: &S,
    why: Why,
    written: &[Pair],
    range: KeyRange<'_>,
    direction: Direction,
) -> Result<(), Violation> {
    let mut expected: Vec<Pair> = written.iter().filter(|(key, _)| range.contains(key)).cloned().collect();
    if direction == Direction::Backward {
        expected.reverse();
    }
    for limit in [usize::MAX, 0, 1, 3] {
        let doing = format!("scan({}, {limit}, {direction:?})", range.show());
        let found = why.ok(&doing, store.scan(range, limit, direction))?;
        why.equal(&doing, &found[..], &expected[..limit.min(expected.len())])?;
    }
    Ok(())
}

/// After `replace_all`, the store contains only the new pairs.
pub async fn replace_all_replaces_everything<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("replace_all() installs snapshots, so any key that it leaves behind would exist only on this \
        replica");
    let store = fresh(builder, why).await?;
    why.ok("write()", store.write(puts(&numbered(500, "old"))))?;
    for n in [3000, 0, 1] {
        let new: Vec<Pair> = numbered(n * 2, "new").into_iter().step_by(2).collect();
        why.ok("replace_all()", store.replace_all(&mut new.iter().cloned().map(Ok)))?;
        expect_content(&*store, why, &format!("after calling replace_all() with {n} pairs"), &new)?;
    }
    why.ok("after replace_all(), write()", store.write(puts(&[pair("z", "more")])))?;
    let both = [numbered(1, "new"), vec![pair("z", "more")]].concat();
    expect_content(&*store, why, "after further writes", &both)?;
    held()
}

/// If the iterator yields an error, `replace_all` returns it and keeps the old contents.
pub async fn a_failed_replace_all_changes_nothing<B: KvStoreBuilder>(builder: &B) -> LawResult {
    const DAMAGE: &str = "error injected by the test suite";
    let why = Why("a corrupt snapshot must not replace any data, even if only its last block is corrupt");
    let store = fresh(builder, why).await?;
    let old = numbered(50, "old");
    why.ok("write()", store.write(puts(&old)))?;
    for good in [0, 1, 5000] {
        let mut pairs = numbered(good, "new").into_iter().map(Ok).chain([Err(Error::corrupt(DAMAGE))]);
        let accepted = |error: &Error| matches!(error, Error::Corrupt { place, .. } if place == DAMAGE);
        let doing = format!("calling replace_all() with an iterator that fails after {good} pairs");
        why.refused(&doing, store.replace_all(&mut pairs), "the error returned by the iterator", accepted)?;
        expect_content(&*store, why, &format!("after {doing}"), &old)?;
    }
    why.ok("after a failed replace_all(), write()", store.write(puts(&numbered(51, "old")[50..])))?;
    expect_content(&*store, why, "after further writes", &numbered(51, "old"))?;
    held()
}

/// A view is unaffected by later writes, deletes and `replace_all`.
pub async fn views_stand_still<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why =
        Why("a snapshot is written from a view while later entries are applied, so the view must not reflect any \
        writes made after it was created");
    let store = fresh(builder, why).await?;
    let old = numbered(1000, "old");
    why.ok("write()", store.write(puts(&old)))?;
    let (mut seen, mut counted) = (Vec::new(), None);
    let viewed = store.with_view(&mut |view| {
        seen.push(("before any further writes", content(view)?));
        let mut batch = puts(&numbered(400, "new"));
        batch.delete(old[999].0.clone());
        batch.put("z", "added");
        store.write(batch)?;
        seen.push(("after further writes", content(view)?));
        store.replace_all(&mut numbered(10, "replaced").into_iter().map(Ok))?;
        seen.push(("after replace_all()", content(view)?));
        let backward = view.scan(KeyRange::ALL, usize::MAX, Direction::Backward)?;
        seen.push(("when scanned backward", backward.into_iter().rev().collect()));
        counted = view.count_keys(KeyRange::new(&old[100].0, &old[900].0));
        let mut by_get = Vec::new();
        for (key, _) in &old {
            by_get.extend(view.get(key)?.map(|value| (key.clone(), value)));
        }
        seen.push(("when read with get()", by_get));
        Ok(())
    });
    if !why.ok("with_view()", viewed)? {
        return not_checked("the store does not support views");
    }
    why.equal("the number of reads through the view", seen.len(), 5)?;
    why.equal("the result of count_keys() on the view", counted.unwrap_or(800), 800)?;
    for (when, found) in &seen {
        why.equal(&format!("{when}, the data in the view"), found, &old)?;
    }
    expect_content(&*store, why, "outside the view", &numbered(10, "replaced"))?;

    let failing = store.with_view(&mut |_| Err(Error::invalid("error injected by the test suite")));
    let accepted = |error: &Error| matches!(error, Error::Invalid { .. });
    why.refused("calling with_view() with a callback that fails", failing, "the callback's error", accepted)?;
    held()
}

/// `get_many` returns one result per key, in the requested order.
pub async fn get_many_answers_in_order<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why = Why("the state machine matches results to keys by position");
    let store = fresh(builder, why).await?;
    why.ok("write()", store.write(puts(&numbered(5, "value"))))?;
    let key = crate::entries::key;
    let value = |n: u64| Some(Bytes::from(format!("value {n}")));
    let found = why.ok("get_many()", store.get_many(&[key(3), "absent".into(), key(0), key(3)]))?;
    why.equal("get_many()", found, vec![value(3), None, value(0), value(3)])?;
    why.equal(
        "the result of get_many() for an empty list of keys",
        why.ok("get_many()", store.get_many(&[]))?,
        Vec::new(),
    )?;
    held()
}

/// Reads that run concurrently with writes never see a partial batch.
pub async fn reads_never_see_half_a_batch<B: KvStoreBuilder>(builder: &B) -> LawResult {
    let why =
        Why("a batch contains both the data and the last applied log id, so a partially visible batch exposes an \
        inconsistent state");
    let store = fresh(builder, why).await?;
    race_batches(&*store, why, 200, 400)?;
    // Large enough that a store may split a scan into pages, or a batch into parts.
    race_batches(&*store, why, 2_500, 24)?;
    held()
}

fn race_batches<S: KvStore>(store: &S, why: Why, pairs: u64, rounds: u64) -> Result<(), Violation> {
    let of_round = |round: u64| -> Vec<Pair> {
        (0..pairs).map(|i| pair(crate::entries::key(i * 97), round.to_string())).collect()
    };
    why.ok("write()", store.write(puts(&of_round(0))))?;
    let race = Race::new(rounds);
    let (written, seen) = std::thread::scope(|scope| {
        let race = &race;
        let readers = [Direction::Forward, Direction::Backward]
            .map(|direction| scope.spawn(move || read_until(store, why, race, pairs, direction)));
        let write = |round: u64| {
            if !round.is_multiple_of(50) {
                return why.ok("calling write() during concurrent reads", store.write(puts(&of_round(round))));
            }
            why.ok("calling flush() during concurrent reads", store.flush())?;
            why.ok(
                "calling replace_all() during concurrent reads",
                store.replace_all(&mut of_round(round).into_iter().map(Ok)),
            )
        };
        let part = race.join();
        let written = std::iter::from_fn(|| race.next_write()).try_for_each(write);
        drop(part);
        (written, readers.map(|reader| reader.join()))
    });
    written?;
    for read in seen {
        read.map_err(|_| why.violation("reads during concurrent writes do not panic", "a panic"))??;
    }
    Ok(())
}

fn read_until<S: KvStore>(store: &S, why: Why, race: &Race, pairs: u64, direction: Direction) -> Result<(), Violation> {
    let _part = race.join();
    while race.next_read() {
        let found =
            why.ok("calling scan() during concurrent writes", store.scan(KeyRange::ALL, usize::MAX, direction))?;
        let all = found.len() as u64 == pairs;
        why.holds("scan() returns every key written by a batch", all, format!("{} of {pairs} keys", found.len()))?;
        let other = found.iter().find(|(_, value)| *value != found[0].1);
        why.holds(
            "all values returned by scan() come from the same batch",
            other.is_none(),
            format!("{} and {}", found[0].show(), other.show()),
        )?;
    }
    Ok(())
}
