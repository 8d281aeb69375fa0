//! Builds a bbolt database from sorted records, leaves first.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use bytes::BufMut as _;

use super::io_at::{CHUNK_LEN, write_at};
use super::page::{BRANCH, BUCKET, ELEMENT_LEN, FREELIST, Header, LEAF, META, META_PAGES, Meta};

const PAGE_LEN: usize = 4096;
/// With etcd's keys of 17 bytes, this many fit a page.
const CHILDREN_MAX: usize = 120;

/// A key and its value.
pub(super) type Record = (Vec<u8>, Vec<u8>);

/// Writes a database. It holds the latest pages in memory, and the first key of each other leaf.
pub(super) struct TreeWriter<'a> {
    file: &'a File,
    /// Where in the file the database begins.
    start: u64,
    pages: u64,
    /// The latest pages, which are written together.
    unwritten: Vec<u8>,
    /// The root page of each bucket.
    buckets: BTreeMap<&'static str, u64>,
}

/// A page as its parent lists it.
struct Child {
    first_key: Vec<u8>,
    page: u64,
}

impl<'a> TreeWriter<'a> {
    pub(super) fn new(file: &'a File, start: u64) -> Self {
        Self { file, start, pages: META_PAGES, unwritten: Vec::new(), buckets: BTreeMap::new() }
    }

    /// Writes a bucket. The keys of `records` must ascend.
    pub(super) fn bucket(
        &mut self,
        name: &'static str,
        records: impl IntoIterator<Item = io::Result<Record>>,
    ) -> io::Result<()> {
        let (mut level, mut leaf, mut leaf_len) = (Vec::new(), Vec::new(), Header::LEN);
        for record in records {
            let (key, value) = record?;
            let len = ELEMENT_LEN + key.len() + value.len();
            if !leaf.is_empty() && leaf_len + len > PAGE_LEN {
                level.push(self.leaf(&std::mem::take(&mut leaf), 0)?);
                leaf_len = Header::LEN;
            }
            leaf_len += len;
            leaf.push((key, value));
        }
        level.push(self.leaf(&leaf, 0)?);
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

    /// Completes the database, and returns its length in bytes.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        let record = |(name, root): (&&str, &u64)| (name.as_bytes().to_vec(), [root.to_le_bytes(), [0; 8]].concat());
        let buckets: Vec<Record> = self.buckets.iter().map(record).collect();
        let root = self.leaf(&buckets, BUCKET)?.page;
        let freelist = self.append(FREELIST, 0, &[])?;
        self.write_before(self.pages)?;
        for id in 0..META_PAGES {
            // bbolt writes the meta of transaction n to page n % 2.
            let meta = Meta { page_len: PAGE_LEN as u32, root, freelist, pages: self.pages, transaction: id };
            self.encode(Header { id, kind: META, count: 0, overflow: 0 }, &meta.encode());
        }
        self.write_before(META_PAGES)?;
        Ok(self.pages * PAGE_LEN as u64)
    }

    fn leaf(&mut self, records: &[Record], flags: u32) -> io::Result<Child> {
        let (mut elements, mut data) = (Vec::new(), Vec::new());
        for (key, value) in records {
            let position = records.len() * ELEMENT_LEN - elements.len() + data.len();
            for number in [flags, narrow(position)?, narrow(key.len())?, narrow(value.len())?] {
                elements.put_u32_le(number);
            }
            data.put_slice(key);
            data.put_slice(value);
        }
        let page = self.append(LEAF, records.len(), &[elements, data].concat())?;
        Ok(Child { first_key: records.first().map(|(key, _)| key.clone()).unwrap_or_default(), page })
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
        let (id, pages) = (self.pages, (Header::LEN + body.len()).div_ceil(PAGE_LEN));
        self.encode(Header { id, kind, count: narrow(count)?, overflow: narrow(pages - 1)? }, body);
        self.pages += pages as u64;
        if self.unwritten.len() >= CHUNK_LEN {
            self.write_before(self.pages)?;
        }
        Ok(id)
    }

    fn encode(&mut self, header: Header, body: &[u8]) {
        header.encode(&mut self.unwritten);
        self.unwritten.put_slice(body);
        self.unwritten.resize(self.unwritten.len().next_multiple_of(PAGE_LEN), 0);
    }

    /// Writes the unwritten pages, which end before `page`.
    fn write_before(&mut self, page: u64) -> io::Result<()> {
        write_at(self.file, self.start + page * PAGE_LEN as u64 - self.unwritten.len() as u64, &self.unwritten)?;
        self.unwritten.clear();
        Ok(())
    }
}

fn narrow<T: TryFrom<usize>>(len: usize) -> io::Result<T> {
    T::try_from(len).map_err(|_| io::Error::other(format!("the length {len} is too large for a bbolt page")))
}
