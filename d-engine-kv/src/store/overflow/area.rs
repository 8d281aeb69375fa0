//! The overflow area: an ordered map of pairs of any size, whose records fit the lowest limits that a store can declare.
//!
//! The keys form a trie. A key is cut into segments of 448 bytes; the last one is a leaf, and the others are branches. The ID of a
//! leaf or branch is the SHA-256 of its record's key, and the ID of the root is all zeros.
//!
//! | key, after `0xff` and the format version | value |
//! |---|---|
//! | `"K"` + parent's ID + segment | a leaf: the number of parts of its value |
//! | `"K"` + parent's ID + segment + `0x00` | a branch: the number of leaves below it |
//! | `"V"` + leaf's ID + number | a part of the value, of up to 1 MiB |
//!
//! Numbers are big-endian u64s. The children of a branch sort like the keys that they lead to.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvView, Result, WriteOp};
use sha2::{Digest, Sha256};

use crate::format::layout::StoreRange;
use crate::store::scan::Scan;

const PREFIX: u8 = 0xff;
const VERSION: u8 = 1;
const SEGMENT_LEN: usize = 448;
const PART_LEN: usize = 1 << 20;
const ROOT: Id = [0; 32];
/// The length of a child's key without its segment.
const HEAD_LEN: usize = 3 + ROOT.len();

type Id = [u8; 32];

/// Changes to the area that have not been written yet. By default, they start from an empty area.
#[derive(Default)]
pub(super) struct Edits<'a> {
    stored: Option<&'a dyn KvView>,
    changed: BTreeMap<Bytes, Option<Bytes>>,
}

impl<'a> Edits<'a> {
    pub(super) fn of(stored: &'a dyn KvView) -> Self {
        Self { stored: Some(stored), changed: BTreeMap::new() }
    }

    /// Adds a key that is not in the area.
    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let (branches, leaf) = path(key);
        for (number, part) in (0..).zip(value.chunks(PART_LEN)) {
            self.changed.insert(part_key(&leaf, number), Some(Bytes::copy_from_slice(part)));
        }
        self.set_count(leaf, Some(value.len().div_ceil(PART_LEN) as u64));
        for branch in branches {
            let leaves = self.count(&branch)?.unwrap_or(0);
            self.set_count(branch, Some(leaves + 1));
        }
        Ok(())
    }

    /// Removes a key if it is in the area.
    pub(super) fn remove(&mut self, key: &[u8]) -> Result<()> {
        let (branches, leaf) = path(key);
        let Some(parts) = self.count(&leaf)? else { return Ok(()) };
        self.changed.extend((0..parts).map(|number| (part_key(&leaf, number), None)));
        self.set_count(leaf, None);
        for branch in branches {
            let leaves = self.count(&branch)?.ok_or_else(damaged)?;
            self.set_count(branch, (leaves > 1).then(|| leaves - 1));
        }
        Ok(())
    }

    /// Takes the change with the lowest key.
    pub(super) fn pop(&mut self) -> Option<WriteOp> {
        Some(match self.changed.pop_first()? {
            (key, Some(value)) => WriteOp::Put(key, value),
            (key, None) => WriteOp::Delete(key),
        })
    }

    fn count(&self, key: &[u8]) -> Result<Option<u64>> {
        let value = match (self.changed.get(key), self.stored) {
            (Some(changed), _) => changed.clone(),
            (None, Some(stored)) => stored.get(key)?,
            (None, None) => None,
        };
        value.as_deref().map(decode_count).transpose()
    }

    fn set_count(&mut self, key: Bytes, count: Option<u64>) {
        self.changed.insert(key, count.map(|count| Bytes::copy_from_slice(&count.to_be_bytes())));
    }
}

/// Whether the area holds any pair.
pub(super) fn is_used(view: &dyn KvView) -> Result<bool> {
    match view.scan(KeyRange::from(&[PREFIX]), 1, Direction::Forward)?.first() {
        Some((key, _)) if !key.starts_with(&[PREFIX, VERSION]) => Err(Error::unsupported(format!(
            "the format of the store's split pairs; this build supports only version {VERSION}"
        ))),
        first => Ok(first.is_some()),
    }
}

/// Returns the part of `range` that precedes the area's records.
pub(super) fn exclude_from(range: KeyRange<'_>) -> KeyRange<'_> {
    match range.end {
        Unbounded | Included([PREFIX, ..]) | Excluded([PREFIX, ..]) => KeyRange { end: Excluded(&[PREFIX]), ..range },
        _ => range,
    }
}

pub(super) fn get(view: &dyn KvView, key: &[u8]) -> Result<Option<Bytes>> {
    let (_, leaf) = path(key);
    view.get(&leaf)?.map(|parts| join_parts(view, &leaf, &parts)).transpose()
}

/// Visits the pairs in `range` in order, until `visit` breaks.
pub(super) fn walk(
    view: &dyn KvView,
    range: KeyRange<'_>,
    direction: Direction,
    mut visit: impl FnMut(Bytes, Bytes) -> ControlFlow<()>,
) -> Result<()> {
    let children = |parent: Id, stem: &[u8]| {
        // A bound that does not pass through this branch excludes none of its children.
        let child_at = |bound: Bound<&[u8]>, outermost: &[u8]| match bound {
            Included(key) | Excluded(key) => child_key(parent, key.strip_prefix(stem).unwrap_or(outermost)),
            Unbounded => child_key(parent, outermost),
        };
        let (first, last) = (child_at(range.start, &[]), child_at(range.end, &[0xff; SEGMENT_LEN + 1]));
        Scan::new(view, StoreRange::new(first, [&last[..], &[0]].concat().into()), direction, usize::MAX)
    };
    let (mut levels, mut key) = (vec![children(ROOT, &[])], Vec::new());
    while let Some(level) = levels.last_mut() {
        let Some((child, count)) = level.next_pair()? else {
            levels.pop();
            continue;
        };
        key.truncate((levels.len() - 1) * SEGMENT_LEN);
        key.extend(child[HEAD_LEN..].iter().take(SEGMENT_LEN));
        if child.len() > HEAD_LEN + SEGMENT_LEN {
            levels.push(children(id(&child), &key));
        } else if range.contains(&key) && visit(key.clone().into(), join_parts(view, &child, &count)?).is_break() {
            break;
        }
    }
    Ok(())
}

fn join_parts(view: &dyn KvView, leaf: &[u8], parts: &[u8]) -> Result<Bytes> {
    let part = |number| view.get(&part_key(leaf, number))?.ok_or_else(damaged);
    Ok((0..decode_count(parts)?).map(part).collect::<Result<Vec<_>>>()?.concat().into())
}

/// Returns the keys of the branches that lead to `key`, and the key of its leaf.
fn path(mut key: &[u8]) -> (Vec<Bytes>, Bytes) {
    let (mut branches, mut child) = (Vec::new(), child_key(ROOT, key));
    while key.len() > SEGMENT_LEN {
        key = &key[SEGMENT_LEN..];
        let next = child_key(id(&child), key);
        branches.push(std::mem::replace(&mut child, next));
    }
    (branches, child)
}

/// The key of the child of `parent` that leads to the `rest` of a key.
fn child_key(parent: Id, rest: &[u8]) -> Bytes {
    let (segment, mark) = if rest.len() > SEGMENT_LEN { (&rest[..SEGMENT_LEN], &[0][..]) } else { (rest, &[][..]) };
    [&[PREFIX, VERSION, b'K'][..], &parent, segment, mark].concat().into()
}

fn part_key(leaf: &[u8], number: u64) -> Bytes {
    [&[PREFIX, VERSION, b'V'][..], &id(leaf), &number.to_be_bytes()].concat().into()
}

fn id(child: &[u8]) -> Id {
    Sha256::digest(child).into()
}

fn decode_count(bytes: &[u8]) -> Result<u64> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| damaged())
}

fn damaged() -> Error {
    Error::corrupt("key-value state: a part of a split pair is missing or malformed")
}
