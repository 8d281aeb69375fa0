//! The individual laws. Each starts with an empty store.

mod content;
mod crash;
mod model;
mod reopen;
mod server;

use std::sync::Arc;

use bytes::Bytes;
pub use content::*;
pub use crash::*;
use d_engine_core::{Direction, Error, KeyRange, KvStore, KvView, Result, WriteBatch};
pub use model::*;
pub use reopen::*;
pub use server::*;

use super::KvStoreBuilder;
use crate::reopen::open_again;
use crate::suite::law::{Violation, Why};

type Pair = (Bytes, Bytes);

/// An empty store, also where `cleanup` leaves something behind.
async fn fresh<B: KvStoreBuilder>(builder: &B, why: Why) -> Result<Arc<B::Store>, Violation> {
    why.ok("cleanup()", builder.cleanup().await)?;
    let store = why.ok("build()", open_again(|| {}, || builder.build()).await)?;
    if !why.ok("scan()", store.scan(KeyRange::ALL, 1, Direction::Forward))?.is_empty() {
        let emptied = store.replace_all(&mut std::iter::empty());
        why.ok("calling replace_all() to clear data left behind by cleanup()", emptied)?;
    }
    Ok(store)
}

/// The same place again, after the store is gone.
async fn reopen<B: KvStoreBuilder>(builder: &B, why: Why, store: Arc<B::Store>) -> Result<Arc<B::Store>, Violation> {
    let reopened = open_again(|| drop(store), || builder.build()).await;
    why.ok("calling build() immediately after dropping the last handle", reopened)
}

fn puts<'a>(pairs: impl IntoIterator<Item = &'a Pair>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (key, value) in pairs {
        batch.put(key.clone(), value.clone());
    }
    batch
}

fn pair(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Pair {
    (key.into(), value.into())
}

/// `n` pairs in key order, with `value` as a part of every value.
fn numbered(n: u64, value: &str) -> Vec<Pair> {
    (0..n).map(|i| pair(crate::entries::key(i), format!("{value} {i}"))).collect()
}

/// Pairs with keys and values of every kind, in key order: all bytes, none, and around a page and a mebibyte.
fn of_every_kind(store: &impl KvStore) -> Vec<Pair> {
    let all_bytes: Bytes = (0..=255u8).collect::<Vec<_>>().into();
    let long = |len: usize| -> Bytes { (0..len).map(|n| (n % 251) as u8).collect::<Vec<_>>().into() };
    vec![
        pair(&b"\0"[..], "zero"),
        pair(&b"\0\0"[..], ""),
        pair(&b"\x01"[..], all_bytes.clone()),
        pair("empty", ""),
        pair("large", long(3_000_000)),
        pair(vec![b'l'; store.store_limits().key_bytes().min(10_000)], "of a long key"),
        pair("mebibyte", long(1 << 20)),
        pair("page", long(4096)),
        pair("page and more", long(5000)),
        pair(all_bytes.slice(128..), "of a binary key"),
        pair(&b"\xff\xff"[..], "last"),
    ]
}

/// Checks the whole content of a store by scans in both directions and by `get`.
fn expect_content<S: KvStore>(store: &S, why: Why, when: &str, expected: &[Pair]) -> Result<(), Violation> {
    let found = why.ok("a full scan()", store.scan(KeyRange::ALL, usize::MAX, Direction::Forward))?;
    expect_pairs(why, &format!("{when}, a full scan()"), &found, expected)?;
    let mut found = why.ok("a backward scan()", store.scan(KeyRange::ALL, usize::MAX, Direction::Backward))?;
    found.reverse();
    expect_pairs(why, &format!("{when}, a full backward scan() (compared in ascending order)"), &found, expected)?;
    for (key, value) in expected {
        let found = why.ok("get()", store.get(key))?;
        why.equal(&format!("{when}, get({key:?})"), found.as_ref(), Some(value))?;
    }
    Ok(())
}

/// Compares pairs, and names the first that differs: a list of thousands tells nobody anything.
fn expect_pairs(why: Why, doing: &str, found: &[Pair], expected: &[Pair]) -> Result<(), Violation> {
    let count = found.len().max(expected.len());
    let Some(at) = (0..count).find(|at| found.get(*at) != expected.get(*at)) else { return Ok(()) };
    let tell = |pairs: &[Pair]| match pairs.get(at) {
        Some((key, value)) => format!("key {} with value {}", short(key), short(value)),
        None => "no pair".to_owned(),
    };
    let wanted = format!(
        "{doing} returns {} at position {at} (the first \
            {at} of {} pairs matched)",
        tell(expected),
        expected.len()
    );
    Err(why.violation(wanted, tell(found)))
}

/// Bytes in a few letters.
fn short(bytes: &Bytes) -> String {
    let shown: String = bytes[..bytes.len().min(24)].escape_ascii().to_string();
    if bytes.len() <= 24 { format!("\"{shown}\"") } else { format!("\"{shown}…\" ({} bytes)", bytes.len()) }
}

/// The content of a view.
fn content(view: &dyn KvView) -> Result<Vec<Pair>, Error> {
    view.scan(KeyRange::ALL, usize::MAX, Direction::Forward)
}
