//! Walks the buckets of a bbolt database.
//!
//! It trusts no number in the file. A walk visits each page once and does not recurse, so it takes time linear in the file's length.

use std::collections::HashSet;
use std::fs::File;

use bytes::{Buf as _, Bytes};

use super::ReadError;
use super::io_at::read_at;
use super::page::{BRANCH, BUCKET, BUCKET_LEN, ELEMENT_LEN, Header, LEAF, META_PAGES, Meta, PAGE_LENS};

/// Bytes of a page with its overflow, so that a damaged count cannot exhaust memory. bbolt splits an overflowing leaf of more than
/// four values, and etcd's values have at most 1.5 MiB by default.
const PAGE_LEN_MAX: u64 = 512 << 20;

/// First bytes of files that are mistaken for a snapshot, and what to say about them.
const OTHER_FORMATS: [(&[u8], &str); 4] = [
    (b"\x1f\x8b", "it is compressed with gzip; decompress it first"),
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd; decompress it first"),
    (b"PK\x03\x04", "it is a zip archive; extract it first"),
    (b"SQLite format 3", "it is an SQLite database"),
];

/// An open database.
pub(super) struct TreeReader<'a> {
    file: &'a File,
    meta: Meta,
}

/// An element of a leaf. Key and value share the buffer of the whole page.
pub(super) struct Element {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// Where in the file the value begins.
    pub(super) offset: u64,
    is_bucket: bool,
}

type Visit<'a> = &'a mut dyn FnMut(Element) -> Result<(), ReadError>;

impl<'a> TreeReader<'a> {
    /// Opens the database in a file of `len` bytes.
    pub(super) fn open(file: &'a File, len: u64) -> Result<Self, ReadError> {
        let meta = latest_meta(file, len)?;
        let expected = meta.pages.saturating_mul(meta.page_len.into());
        if len < expected {
            return Err(ReadError::Truncated { len, expected });
        }
        Ok(Self { file, meta })
    }

    /// Visits the elements of a bucket in ascending order.
    pub(super) fn bucket(&self, name: &str, visit: Visit<'_>) -> Result<(), ReadError> {
        let mut found = None;
        self.walk_from(self.meta.root, &mut |element| {
            if element.is_bucket && element.key == name {
                found = Some(element);
            }
            Ok(())
        })?;
        let Some(Element { value, offset, .. }) = found else {
            return Err(ReadError::foreign(format_args!("it is a bbolt database, but it has no \"{name}\" bucket")));
        };
        match value.get(..BUCKET_LEN).map(|mut bucket| bucket.get_u64_le()) {
            None => Err(ReadError::damaged(format_args!("the bucket \"{name}\" has no root page"))),
            Some(0) => self.walk(Page::new(value.slice(BUCKET_LEN..), offset + BUCKET_LEN as u64)?, visit),
            Some(root) => self.walk_from(root, visit),
        }
    }

    fn walk_from(&self, root: u64, visit: Visit<'_>) -> Result<(), ReadError> {
        self.walk(self.page(root)?, visit)
    }

    fn walk(&self, mut page: Page, visit: Visit<'_>) -> Result<(), ReadError> {
        let (mut pending, mut seen, mut last_key) = (Vec::new(), HashSet::new(), Bytes::new());
        loop {
            match page.header.kind {
                BRANCH => pending.extend(page.children()?.rev()),
                LEAF => {
                    for element in page.elements()? {
                        if element.key <= last_key {
                            return Err(page.damaged("has keys that are out of order"));
                        }
                        last_key = element.key.clone();
                        visit(element)?;
                    }
                }
                _ => {
                    return Err(page.damaged(
                        "is referenced by a B+tree, but is neither a branch page nor a leaf \
                    page",
                    ));
                }
            }
            let Some(id) = pending.pop() else { return Ok(()) };
            page = self.page(id)?;
            if !(id..=id + u64::from(page.header.overflow)).all(|id| seen.insert(id)) {
                return Err(page.damaged("is referenced twice: the tree contains a cycle or overlapping pages"));
            }
        }
    }

    fn page(&self, id: u64) -> Result<Page, ReadError> {
        let (pages, page_len) = (self.meta.pages, u64::from(self.meta.page_len));
        if !(META_PAGES..pages).contains(&id) {
            return Err(ReadError::damaged(format_args!(
                "a B+tree refers to page {id}, but the database has only {pages} pages"
            )));
        }
        let read = |len: u64| Page::new(read_at(self.file, id * page_len, len as usize)?.into(), id * page_len);
        let page = read(page_len)?;
        let count = u64::from(page.header.overflow) + 1;
        if page.header.id != id {
            return Err(page.damaged(&format!("has page id {}, expected {id}", page.header.id)));
        }
        if count > pages - id || count * page_len > PAGE_LEN_MAX {
            return Err(page.damaged(&format!("has an invalid overflow count: it would span {count} pages")));
        }
        if count == 1 { Ok(page) } else { read(count * page_len) }
    }
}

/// The valid meta with the later transaction. A crash may have torn the other one.
fn latest_meta(file: &File, len: u64) -> Result<Meta, ReadError> {
    let head_len = u64::from(PAGE_LENS[PAGE_LENS.len() - 1]) * META_PAGES;
    let head = read_at(file, 0, len.min(head_len) as usize)?;
    let second = |page_len: u32| {
        let meta = Meta::decode(head.get(page_len as usize..)?).ok()??;
        (meta.page_len == page_len).then_some(meta)
    };
    match Meta::decode(&head) {
        Ok(Some(first)) => {
            Ok(second(first.page_len).filter(|meta| meta.transaction > first.transaction).unwrap_or(first))
        }
        Ok(None) => PAGE_LENS.into_iter().find_map(second).ok_or_else(|| ReadError::foreign(describe_foreign(&head))),
        Err(error) => PAGE_LENS.into_iter().find_map(second).ok_or(error),
    }
}

fn describe_foreign(head: &[u8]) -> &'static str {
    match OTHER_FORMATS.iter().find(|(magic, _)| head.starts_with(magic)) {
        Some((_, what)) => what,
        None if head.is_empty() => "it is empty",
        None => "it has no bbolt header; to import from an etcd data directory, specify the file member/snap/db",
    }
}

/// A page with its overflow.
struct Page {
    header: Header,
    bytes: Bytes,
    /// Where in the file it begins.
    offset: u64,
}

impl Page {
    fn new(bytes: Bytes, offset: u64) -> Result<Self, ReadError> {
        Ok(Self { header: Header::decode(&bytes)?, bytes, offset })
    }

    fn children(&self) -> Result<impl DoubleEndedIterator<Item = u64>, ReadError> {
        if self.header.count == 0 {
            return Err(self.damaged("is a branch page with no children"));
        }
        Ok(self.table()?.chunks_exact(ELEMENT_LEN).map(|element| (&element[8..]).get_u64_le()))
    }

    fn elements(&self) -> Result<Vec<Element>, ReadError> {
        let table = self.table()?;
        let mut elements = Vec::with_capacity(self.header.count.into());
        let mut previous_end = (Header::LEN + table.len()) as u64;
        for (index, mut element) in table.chunks_exact(ELEMENT_LEN).enumerate() {
            let [flags, position, key_len, value_len] = std::array::from_fn(|_| element.get_u32_le());
            let key = (Header::LEN + index * ELEMENT_LEN) as u64 + u64::from(position);
            let value = key + u64::from(key_len);
            let end = value + u64::from(value_len);
            // bbolt leaves no gaps, so this also finds a damaged count or length in a file without a hash.
            if key != previous_end || end > self.bytes.len() as u64 {
                return Err(self.damaged("has an element with an invalid offset or length"));
            }
            previous_end = end;
            elements.push(Element {
                key: self.bytes.slice(key as usize..value as usize),
                value: self.bytes.slice(value as usize..end as usize),
                offset: self.offset + value,
                is_bucket: flags & BUCKET != 0,
            });
        }
        Ok(elements)
    }

    fn table(&self) -> Result<&[u8], ReadError> {
        let table = self.bytes.get(Header::LEN..Header::LEN + usize::from(self.header.count) * ELEMENT_LEN);
        table.ok_or_else(|| self.damaged("is too small for the number of elements in its header"))
    }

    fn damaged(&self, what: &str) -> ReadError {
        ReadError::damaged(format_args!("the page at byte {} {what}", self.offset))
    }
}
