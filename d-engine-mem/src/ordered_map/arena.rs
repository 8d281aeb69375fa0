//! The bytes of one leaf's short pairs, addressed by offset.
//!
//! They are stored in fixed-size pages, so that any leaf can reuse what another one frees; a growing buffer per leaf
//! would fragment the heap. A clone shares the pages, and only the last one is ever copied, to append to it.

use std::sync::Arc;

/// With its reference counts and the allocator's header a page takes 4 KiB.
const PAGE_LEN: usize = 4072;
/// Between the offsets of two pages.
const STRIDE: usize = PAGE_LEN.next_power_of_two();

#[derive(Debug, Clone, Default)]
pub(super) struct Arena {
    pages: Vec<Arc<[u8; PAGE_LEN]>>,
    /// Bytes that are left in the last page.
    left: usize,
    len: usize,
}

impl Arena {
    /// Bytes that were appended.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Heap memory of the pages.
    pub(super) const fn memory_bytes(&self) -> usize {
        self.pages.len() * (STRIDE + size_of::<usize>())
    }

    /// Whether a clone shares the page of this offset.
    pub(super) fn is_shared(&self, at: usize) -> bool {
        self.pages.get(at / STRIDE).is_some_and(|page| Arc::strong_count(page) > 1)
    }

    /// Reads the addresses of the pages.
    pub(super) fn touch(&self) {
        std::hint::black_box([self.pages.first(), self.pages.last()].map(|page| page.map(Arc::as_ptr)));
    }

    /// Reads what [`push`](Arena::push) begins with.
    pub(super) fn touch_end(&self) {
        let end = PAGE_LEN - self.left;
        std::hint::black_box(self.pages.last().map(|page| (Arc::strong_count(page), page.get(end).copied())));
    }

    pub(super) fn get(&self, at: usize, len: usize) -> &[u8] {
        if len == 0 { &[] } else { &self.pages[at / STRIDE][at % STRIDE..][..len] }
    }

    /// Writes the parts over older bytes; false if a clone shares them.
    pub(super) fn overwrite(&mut self, at: usize, parts: [&[u8]; 2]) -> bool {
        Arc::get_mut(&mut self.pages[at / STRIDE]).map(|page| fill(&mut page[at % STRIDE..], parts)).is_some()
    }

    /// Appends the parts, padded to `len` bytes, and returns their offset. `len` is above 0 and fits a page.
    pub(super) fn push(&mut self, parts: [&[u8]; 2], len: usize) -> usize {
        if len > self.left {
            self.pages.push(Arc::new([0; PAGE_LEN]));
            self.left = PAGE_LEN;
        }
        let (page, at) = (self.pages.len() - 1, PAGE_LEN - self.left);
        fill(&mut Arc::make_mut(&mut self.pages[page])[at..], parts);
        self.left -= len;
        self.len += len;
        page * STRIDE + at
    }
}

fn fill(bytes: &mut [u8], [first, second]: [&[u8]; 2]) {
    bytes[..first.len()].copy_from_slice(first);
    bytes[first.len()..][..second.len()].copy_from_slice(second);
}
