//! Stores long keys as a trie of segments.
//!
//! An index page of sled holds up to 257 separators, each as long as the prefix that two adjacent keys share. Beyond 128 KiB the page
//! becomes a separate file. Every split below it writes a new one, and sled never deletes the previous one.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | Leaf | `parent u64`, the last segment | The stored value |
//! | Branch | `parent u64`, a full segment, `0x00` | Its ID |
//!
//! IDs are big-endian, and that of the root is 0. The children of a branch sort like the keys that they lead to.

use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use d_engine_core::{Direction, Error, KeyRange, Result};
use sled::{IVec, Tree};

use crate::cursor::{Cursor, Step};
use crate::database::{Database, WITH_LONG_KEYS};

/// Part of the format. Even below 128 KiB, rewritten index pages cost about ten times the shared prefix per key. At this length, that
/// still fits the disk bound in the manual.
const SEGMENT_BYTES: usize = 128;
const ROOT: Id = [0; 8];

type Id = [u8; 8];

pub(crate) struct LongKeys {
    tree: Tree,
    /// Lets scans skip a trie that has been empty since it was opened.
    is_used: AtomicBool,
}

impl LongKeys {
    pub(crate) fn open(database: &Database, name: &str) -> Result<Self> {
        let tree = database.tree(name)?;
        let is_used = has_children(&tree, database, ROOT)?.into();
        Ok(Self { tree, is_used })
    }

    pub(crate) fn get(&self, database: &Database, key: &[u8]) -> Result<Option<IVec>> {
        let path = self.path(database, key)?;
        self.read(database, &record_key(path.parent(), path.rest))
    }

    /// Returns the previous value. Repeating the call after a crash completes it.
    pub(crate) fn insert(&self, database: &Database, key: &[u8], stored: &IVec) -> Result<Option<IVec>> {
        prepare(database, key)?;
        self.is_used.store(true, Ordering::Relaxed);
        let mut path = self.path(database, key)?;
        while is_long(path.rest) {
            let id = (database.new_id()? + 1).to_be_bytes();
            let branch = record_key(path.parent(), path.rest);
            database.written("writing", self.tree.insert(&branch, &id[..]))?;
            path.descend(branch, id);
        }
        database.written("writing", self.tree.insert(record_key(path.parent(), path.rest), stored))
    }

    /// Returns the previous value, and removes the branches that become empty. Repeating the call after a crash completes it.
    pub(crate) fn remove(&self, database: &Database, key: &[u8]) -> Result<Option<IVec>> {
        let path = self.path(database, key)?;
        let removed = database.written("writing", self.tree.remove(record_key(path.parent(), path.rest)))?;
        for (branch, id) in path.branches.iter().rev() {
            if has_children(&self.tree, database, *id)? {
                break;
            }
            database.written("writing", self.tree.remove(branch))?;
        }
        Ok(removed)
    }

    fn path<'a>(&self, database: &Database, key: &'a [u8]) -> Result<Path<'a>> {
        let mut path = Path { branches: Vec::new(), rest: key };
        while is_long(path.rest) {
            let branch = record_key(path.parent(), path.rest);
            let Some(id) = self.read(database, &branch)? else { break };
            path.descend(branch, decode_id(database, &id)?);
        }
        Ok(path)
    }

    fn read(&self, database: &Database, record: &[u8]) -> Result<Option<IVec>> {
        self.tree.get(record).map_err(|error| database.error("reading a long key", error))
    }
}

/// The existing branches on the way to a key. The next record is either its leaf or a branch that does not exist.
struct Path<'a> {
    branches: Vec<(Vec<u8>, Id)>,
    rest: &'a [u8],
}

impl Path<'_> {
    fn parent(&self) -> Id {
        self.branches.last().map_or(ROOT, |(_, id)| *id)
    }

    fn descend(&mut self, branch: Vec<u8>, id: Id) {
        self.branches.push((branch, id));
        self.rest = &self.rest[SEGMENT_BYTES..];
    }
}

/// Visits the long keys of a range in order.
pub(crate) struct Walk {
    start: Bound<IVec>,
    end: Bound<IVec>,
    direction: Direction,
    /// The unread children of each branch that leads to `key`.
    levels: Vec<Cursor>,
    key: Vec<u8>,
}

impl Walk {
    pub(crate) fn new(keys: &LongKeys, range: KeyRange<'_>, direction: Direction) -> Self {
        let start = range.start.map(IVec::from);
        let end = range.end.map(IVec::from);
        let mut walk = Self { start, end, direction, levels: Vec::new(), key: Vec::new() };
        if keys.is_used.load(Ordering::Relaxed) {
            walk.enter(keys, ROOT);
        }
        walk
    }

    pub(crate) fn step(&mut self, keys: &LongKeys, database: &Database) -> Result<Step> {
        let Some(level) = self.levels.last_mut() else { return Ok(Poll::Ready(None)) };
        match level.step(&keys.tree, database)? {
            Poll::Pending => {}
            Poll::Ready(None) => drop(self.levels.pop()),
            Poll::Ready(Some((record, value))) => {
                let segment = &record[ROOT.len()..];
                self.key.truncate((self.levels.len() - 1) * SEGMENT_BYTES);
                self.key.extend_from_slice(&segment[..segment.len().min(SEGMENT_BYTES)]);
                if is_long(segment) {
                    self.enter(keys, decode_id(database, &value)?);
                } else if self.range().contains(&self.key) {
                    return Ok(Poll::Ready(Some((self.key[..].into(), value))));
                }
            }
        }
        Ok(Poll::Pending)
    }

    fn enter(&mut self, keys: &LongKeys, branch: Id) {
        // A bound that does not pass through this branch excludes none of its children.
        let child_at = |bound: &Bound<IVec>, outermost: &[u8]| match bound {
            Bound::Included(key) | Bound::Excluded(key) => {
                record_key(branch, key.strip_prefix(&self.key[..]).unwrap_or(outermost))
            }
            Bound::Unbounded => record_key(branch, outermost),
        };
        let first = child_at(&self.start, &[]);
        let last = child_at(&self.end, &[0xff; SEGMENT_BYTES + 1]);
        let children = KeyRange { start: Bound::Included(&first), end: Bound::Included(&last) };
        self.levels.push(Cursor::new(&keys.tree, children, self.direction));
    }

    fn range(&self) -> KeyRange<'_> {
        KeyRange { start: self.start.as_ref().map(|key| &key[..]), end: self.end.as_ref().map(|key| &key[..]) }
    }
}

pub(crate) fn is_long(key: &[u8]) -> bool {
    key.len() > SEGMENT_BYTES
}

/// Labels the directory before `key` is stored.
pub(crate) fn prepare(database: &Database, key: &[u8]) -> Result<()> {
    if is_long(key) { database.require_version(WITH_LONG_KEYS) } else { Ok(()) }
}

/// The key of the child of `parent` that leads to the `rest` of a key.
fn record_key(parent: Id, rest: &[u8]) -> Vec<u8> {
    if is_long(rest) { [&parent[..], &rest[..SEGMENT_BYTES], &[0]].concat() } else { [&parent[..], rest].concat() }
}

fn has_children(tree: &Tree, database: &Database, branch: Id) -> Result<bool> {
    let first = tree.scan_prefix(branch).next().transpose();
    Ok(first.map_err(|error| database.error("reading a long key", error))?.is_some())
}

fn decode_id(database: &Database, value: &[u8]) -> Result<Id> {
    value.try_into().map_err(|_| Error::corrupt(database.place("a part of a long key is malformed")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use d_engine_core::WriteBatch;

    use super::*;
    use crate::database::Content;
    use crate::journal::Recovery;
    use crate::trees::Trees;

    const TRIE: &str = "long-keys-0000000000000000";

    #[test]
    fn the_long_keys_of_version_3_stay_readable() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), Content::Data, 1 << 20).unwrap();
        let tree = database.tree(TRIE).unwrap();
        tree.insert([&[0; 8][..], &[b'k'; 128], &[0]].concat(), &b"\0\0\0\0\0\0\0\x07"[..]).unwrap();
        tree.insert(b"\0\0\0\0\0\0\0\x07kk", "value").unwrap();
        assert_eq!(LongKeys::open(&database, TRIE).unwrap().get(&database, &[b'k'; 130]).unwrap().unwrap(), "value");
    }

    /// Keys that end at or near a segment's boundary, and often share segments.
    fn any_key(random: &mut fastrand::Rng) -> Bytes {
        let mut key = vec![[0, 0xff][random.usize(..2)]; random.usize(1..4) * SEGMENT_BYTES - 2];
        key.extend((0..random.usize(..7)).map(|_| [0, 1, 0xff][random.usize(..3)]));
        key.into()
    }

    #[test]
    fn short_keys_long_keys_and_the_whole_keys_of_earlier_versions_form_one_ordered_map() {
        let random = &mut fastrand::Rng::with_seed(1);
        let dir = tempfile::tempdir().unwrap();
        let open =
            || Trees::open(Database::open(dir.path(), Content::Data, 8 << 20).unwrap(), Recovery::Replay).unwrap();
        let mut trees = open();
        let mut model: BTreeMap<_, _> = (0..60).map(|_| (any_key(random), Bytes::from("old"))).collect();
        for (key, value) in &model {
            trees.database.tree("data-0000000000000000").unwrap().insert(key, &value[..]).unwrap();
        }
        for round in 0..1500 {
            let key = any_key(random);
            assert_eq!(trees.get(&key).unwrap().as_ref(), model.get(&key), "round {round}");
            let mut batch = WriteBatch::new();
            if random.u8(..3) == 0 {
                model.remove(&key);
                batch.delete(key);
            } else {
                let value = Bytes::from(vec![random.u8(..); [0, 8, 5000][random.usize(..3)]]);
                model.insert(key.clone(), value.clone());
                batch.put(key, value);
            }
            trees.write(batch).unwrap();
            if round == 750 {
                drop(trees);
                trees = open();
            }

            let ends = [any_key(random), any_key(random)];
            let [start, end] = ends
                .each_ref()
                .map(|key| [Bound::Included(&key[..]), Bound::Excluded(&key[..]), Bound::Unbounded][random.usize(..3)]);
            let range = KeyRange { start, end };
            let mut expected: Vec<_> = model.clone().into_iter().filter(|(key, _)| range.contains(key)).collect();
            for direction in [Direction::Forward, Direction::Backward] {
                let found = trees.scan_within(range, 20, usize::MAX, direction).unwrap();
                assert!(found.iter().eq(expected.iter().take(20)), "round {round}, {direction:?}");
                expected.reverse();
            }
        }
        trees.write(WriteBatch { ops: model.into_keys().map(d_engine_core::WriteOp::Delete).collect() }).unwrap();
        assert!([TRIE, "chunks-0000000000000000"].iter().all(|name| trees.database.tree(name).unwrap().is_empty()));
        assert_eq!(std::fs::read_to_string(dir.path().join("FORMAT")).unwrap(), "d-engine-sled data 3\n");
    }
}
