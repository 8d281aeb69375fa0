//! A set of page numbers, with one bit for each page of the file.

use std::ops::Range;

const WORD: u64 = u64::BITS as u64;

#[derive(Debug, Default)]
pub(crate) struct PageSet(Vec<u64>);

impl PageSet {
    pub(crate) fn insert(&mut self, pages: Range<u64>) {
        let words = pages.end.div_ceil(WORD) as usize;
        if self.0.len() < words {
            self.0.resize(words, 0);
        }
        pages.for_each(|page| self.0[(page / WORD) as usize] |= 1 << (page % WORD));
    }

    pub(crate) fn remove(&mut self, pages: Range<u64>) {
        for page in pages.start..pages.end.min(self.end()) {
            self.0[(page / WORD) as usize] &= !(1 << (page % WORD));
        }
    }

    pub(crate) fn subtract(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word &= !other);
    }

    pub(crate) fn contains(&self, page: u64) -> bool {
        self.word((page / WORD) as usize).is_some_and(|word| word >> (page % WORD) & 1 == 1)
    }

    /// Returns the bits of 64 adjacent pages, or `None` if they are beyond [`end`](Self::end).
    pub(crate) fn word(&self, number: usize) -> Option<u64> {
        self.0.get(number).copied()
    }

    /// No page from this one on is in the set.
    pub(crate) fn end(&self) -> u64 {
        self.0.len() as u64 * WORD
    }
}
