//! Builds a bbolt database from sorted records, leaves first.
//!
//! The place of every page follows from the lengths of the records. So the pages before and after the leaves of one large bucket are
//! known in advance, and the caller can stream those leaves.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::BufMut as _;

use super::page::{BRANCH, BUCKET, ELEMENT_LEN, FREELIST, Header, LEAF, META, META_PAGES, Meta};

const PAGE_LEN: usize = 4096;
/// With etcd's keys of 17 bytes, this many fit a page.
const CHILDREN_MAX: usize = 120;

/// A key and its value.
pub(super) type Record = (Vec<u8>, Vec<u8>);

pub(super) struct TreeWriter {
    pages: u64,
    /// The pages after the leaves of the large bucket.
    tail: Vec<u8>,
    /// The root page of each bucket.
    buckets: BTreeMap<&'static str, u64>,
}

/// A database without the leaves of its large bucket, which belong between `head` and `tail`.
pub(super) struct Frame {
    pub(super) head: Vec<u8>,
    pub(super) tail: Vec<u8>,
    /// The length of the whole database.
    pub(super) len: u64,
}

/// The place of a leaf, and the positions of its records in their bucket.
pub(super) struct Leaf {
    page: u64,
    records: Range<usize>,
}

/// A page as its parent lists it.
struct Child {
    first_key: Vec<u8>,
    page: u64,
}

impl TreeWriter {
    /// Begins with the large bucket, and returns its leaves. `lens` has the length of each key plus its value, and `key` returns the key at
    /// a position.
    pub(super) fn new(
        name: &'static str,
        lens: impl Iterator<Item = usize>,
        key: impl Fn(usize) -> Vec<u8>,
    ) -> io::Result<(Self, Vec<Leaf>)> {
        let mut writer = Self { pages: META_PAGES, tail: Vec::new(), buckets: BTreeMap::new() };
        let leaves = writer.place(lens);
        writer.add_branches(name, &leaves, key)?;
        Ok((writer, leaves))
    }

    /// Adds a bucket. The keys of `records` must ascend.
    pub(super) fn bucket(&mut self, name: &'static str, records: impl IntoIterator<Item = Record>) -> io::Result<()> {
        let records = Vec::from_iter(records);
        let leaves = self.add_leaves(&records, 0)?;
        self.add_branches(name, &leaves, |at| records[at].0.clone())
    }

    pub(super) fn finish(mut self) -> io::Result<Frame> {
        let record = |(name, root): (&&str, &u64)| (name.as_bytes().to_vec(), [root.to_le_bytes(), [0; 8]].concat());
        let buckets: Vec<Record> = self.buckets.iter().map(record).collect();
        let [Leaf { page: root, .. }] = self.add_leaves(&buckets, BUCKET)?[..] else {
            return Err(io::Error::other("the buckets do not fit one bbolt page"));
        };
        let freelist = self.append(FREELIST, 0, &[])?;
        let mut head = Vec::new();
        for id in 0..META_PAGES {
            // bbolt writes the meta of transaction n to page n % 2.
            let meta = Meta { page_len: PAGE_LEN as u32, root, freelist, pages: self.pages, transaction: id };
            encode_page(&mut head, id, META, 0, &meta.encode())?;
        }
        Ok(Frame { head, tail: self.tail, len: self.pages * PAGE_LEN as u64 })
    }

    /// Divides records into leaves, and reserves their pages. Without records, there is one empty leaf.
    fn place(&mut self, lens: impl Iterator<Item = usize>) -> Vec<Leaf> {
        let mut leaves = Vec::new();
        let mut records = 0..0;
        let mut body_len = 0;
        for len in lens.map(|len| ELEMENT_LEN + len) {
            if !records.is_empty() && pages_for(body_len + len) > 1 {
                leaves.push(Leaf { page: self.reserve(body_len), records: records.clone() });
                records.start = records.end;
                body_len = 0;
            }
            records.end += 1;
            body_len += len;
        }
        leaves.push(Leaf { page: self.reserve(body_len), records });
        leaves
    }

    fn add_leaves(&mut self, records: &[Record], flags: u32) -> io::Result<Vec<Leaf>> {
        let leaves = self.place(records.iter().map(|(key, value)| key.len() + value.len()));
        for leaf in &leaves {
            leaf.encode(&mut self.tail, flags, |at, body| {
                let (key, value) = &records[at];
                body.put_slice(key);
                body.put_slice(value);
                Ok(key.len())
            })?;
        }
        Ok(leaves)
    }

    fn add_branches(&mut self, name: &'static str, leaves: &[Leaf], key: impl Fn(usize) -> Vec<u8>) -> io::Result<()> {
        let first_key = |leaf: &Leaf| leaf.records.clone().next().map(&key).unwrap_or_default();
        let mut level = Vec::from_iter(leaves.iter().map(|leaf| Child { first_key: first_key(leaf), page: leaf.page }));
        while level.len() > 1 {
            // Evenly, not full branches and a rest: bbolt panics when it rebalances below a branch with a single child.
            let branches = level.len().div_ceil(CHILDREN_MAX);
            let bound = |branch: usize| branch * level.len() / branches;
            let parents = (0..branches).map(|branch| self.branch(&level[bound(branch)..bound(branch + 1)]));
            level = parents.collect::<io::Result<_>>()?;
        }
        self.buckets.insert(name, level[0].page);
        Ok(())
    }

    fn branch(&mut self, children: &[Child]) -> io::Result<Child> {
        let (mut elements, mut data) = (Vec::new(), Vec::new());
        for child in children {
            let position = children.len() * ELEMENT_LEN - elements.len() + data.len();
            elements.put_u32_le(narrow(position)?);
            elements.put_u32_le(narrow(child.first_key.len())?);
            elements.put_u64_le(child.page);
            data.put_slice(&child.first_key);
        }
        let page = self.append(BRANCH, children.len(), &[elements, data].concat())?;
        Ok(Child { first_key: children[0].first_key.clone(), page })
    }

    /// Writes the next page, and returns its id.
    fn append(&mut self, kind: u16, count: usize, body: &[u8]) -> io::Result<u64> {
        let id = self.reserve(body.len());
        encode_page(&mut self.tail, id, kind, count, body).map(|()| id)
    }

    fn reserve(&mut self, body_len: usize) -> u64 {
        let id = self.pages;
        self.pages += pages_for(body_len) as u64;
        id
    }
}

impl Leaf {
    /// Appends the leaf to `out`. `put` appends the key and the value at a position, and returns the length of the key.
    pub(super) fn encode(
        &self,
        out: &mut Vec<u8>,
        flags: u32,
        mut put: impl FnMut(usize, &mut Vec<u8>) -> io::Result<usize>,
    ) -> io::Result<()> {
        let mut body = Vec::with_capacity(PAGE_LEN);
        body.resize(self.records.len() * ELEMENT_LEN, 0);
        for (record, element_at) in self.records.clone().zip((0..).step_by(ELEMENT_LEN)) {
            let start = body.len();
            let key_len = put(record, &mut body)?;
            let value_len = body.len() - start - key_len;
            let mut element = &mut body[element_at..];
            for number in [flags, narrow(start - element_at)?, narrow(key_len)?, narrow(value_len)?] {
                element.put_u32_le(number);
            }
        }
        encode_page(out, self.page, LEAF, self.records.len(), &body)
    }
}

fn encode_page(out: &mut Vec<u8>, id: u64, kind: u16, count: usize, body: &[u8]) -> io::Result<()> {
    let pages = pages_for(body.len());
    let end = out.len() + pages * PAGE_LEN;
    Header { id, kind, count: narrow(count)?, overflow: narrow(pages - 1)? }.encode(out);
    out.put_slice(body);
    out.resize(end, 0);
    Ok(())
}

fn pages_for(body_len: usize) -> usize {
    (Header::LEN + body_len).div_ceil(PAGE_LEN)
}

pub(super) fn narrow<T: TryFrom<usize>>(len: usize) -> io::Result<T> {
    T::try_from(len).map_err(|_| io::Error::other(format!("the length {len} is too large for a bbolt page")))
}
