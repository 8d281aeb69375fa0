//! Reads the list of free pages that a commit has saved for crash recovery. redb's API does not expose it.
//!
//! The list is part of version 3 of redb's file format. After a crash, redb overwrites these pages without further checks, so neither
//! the commit nor any view that was open during it can need them.

use std::ops::Range;

use redb::StorageBackend as _;

use crate::page_set::PageSet;
use crate::pages::{PAGE, Pages};

const FORMAT: u8 = 3;
const HEADER_BYTES: usize = 320;
/// Offsets in the header. The lowest bit of the flags selects one of two slots.
const FLAGS_AT: usize = 9;
const PAGE_BYTES_AT: usize = 12;
const REGION_HEADER_PAGES_AT: usize = 16;
const REGION_DATA_PAGES_AT: usize = 20;
const SLOTS_AT: usize = 64;
const SLOT_BYTES: usize = 128;
/// Offsets in a slot.
const DATA_ROOT_AT: usize = 8;
const SYSTEM_ROOT_AT: usize = 40;
const COMMIT_AT: usize = 104;
/// The offset of the root in the definition of a table.
const TABLE_ROOT_AT: usize = 10;

const TABLE: &[u8] = b"allocator_state";
/// Its keys are a tag and the number of a region.
const KEY_BYTES: usize = 5;
const REGION_TAG: u8 = 3;
const COMMIT_TAG: u8 = 5;

const LEAF: u8 = 1;
const BRANCH: u8 = 2;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns the pages that the latest commit lists as free. No commit may run meanwhile.
///
/// Returns `None` if that commit has saved no list, or if anything about it is unexpected.
pub(crate) fn read(pages: &Pages) -> Option<PageSet> {
    let mut header = [0; HEADER_BYTES];
    pages.read(0, &mut header).ok()?;
    let slot = &header[SLOTS_AT + usize::from(header[FLAGS_AT] & 1) * SLOT_BYTES..][..SLOT_BYTES];
    let has_both_roots = slot[1] != 0 && slot[2] != 0;
    if slot[0] != FORMAT || !has_both_roots || u32_at(&header, PAGE_BYTES_AT)? != PAGE {
        return None;
    }
    let mut file = Reader {
        pages,
        region_header_pages: u32_at(&header, REGION_HEADER_PAGES_AT)? as u64,
        region_data_pages: u32_at(&header, REGION_DATA_PAGES_AT)? as u64,
        in_use: Vec::new(),
    };
    file.node(u64_at(slot, DATA_ROOT_AT)?)?;
    let tables = file.pairs(u64_at(slot, SYSTEM_ROOT_AT)?, None)?;
    let (_, table) = tables.iter().find(|(name, _)| name == TABLE)?;
    let mut free = PageSet::default();
    let mut is_current = false;
    for (key, value) in file.pairs(u64_at(table, TABLE_ROOT_AT)?, Some(KEY_BYTES))? {
        match key[0] {
            REGION_TAG => add_region(&mut free, file.region(u32_at(&key, 1)? as u64), &value)?,
            COMMIT_TAG => is_current = u64_at(&value, 0) == u64_at(slot, COMMIT_AT),
            _ => {}
        }
    }
    let is_plausible = !file.in_use.into_iter().flatten().any(|page| free.contains(page));
    (is_current && is_plausible).then_some(free)
}

struct Reader<'a> {
    pages: &'a Pages,
    region_header_pages: u64,
    region_data_pages: u64,
    /// The pages that have been read.
    in_use: Vec<Range<u64>>,
}

impl Reader<'_> {
    /// Returns the pairs of a B-tree. `key_bytes` is the length of its keys, if that is fixed.
    fn pairs(&mut self, root: u64, key_bytes: Option<usize>) -> Option<Pairs> {
        let node = self.node(root)?;
        let count = usize::from(u16::from_le_bytes([node[2], node[3]]));
        match node[0] {
            LEAF => leaf_pairs(&node, count, key_bytes),
            BRANCH => {
                // The addresses of the children follow their checksums.
                let first = 8 + 16 * (count + 1);
                let children = (0..=count).map(|child| self.pairs(u64_at(&node, first + 8 * child)?, key_bytes));
                Some(children.collect::<Option<Vec<_>>>()?.concat())
            }
            _ => None,
        }
    }

    /// An address names a region, and a block of `2^order` pages in it.
    fn node(&mut self, address: u64) -> Option<Vec<u8>> {
        const MASK: u64 = (1 << 20) - 1;
        let order = address >> 59;
        let first = self.region(address >> 20 & MASK).start + ((address & MASK >> order) << order);
        let pages = first..first + (1 << order);
        if pages.end * PAGE as u64 > self.pages.len().ok()? {
            return None;
        }
        let mut node = vec![0; PAGE << order];
        self.pages.read(first * PAGE as u64, &mut node).ok()?;
        self.in_use.push(pages);
        Some(node)
    }

    /// The data pages of a region. The first page of the file is its header.
    fn region(&self, number: u64) -> Range<u64> {
        let first = 1 + number * (self.region_header_pages + self.region_data_pages) + self.region_header_pages;
        first..first + self.region_data_pages
    }
}

/// A leaf has the end offsets of its keys, unless their length is fixed, and of its values. The keys and the values follow.
fn leaf_pairs(leaf: &[u8], count: usize, key_bytes: Option<usize>) -> Option<Pairs> {
    let value_ends_at = if key_bytes.is_some() { 4 } else { 4 + 4 * count };
    let mut start = value_ends_at + 4 * count;
    let mut items = Vec::new();
    for item in 0..2 * count {
        let end = match (item.checked_sub(count), key_bytes) {
            (Some(value), _) => u32_at(leaf, value_ends_at + 4 * value)?,
            (None, Some(bytes)) => start + bytes,
            (None, None) => u32_at(leaf, 4 + 4 * item)?,
        };
        items.push(leaf.get(start..end)?.to_vec());
        start = end;
    }
    let values = items.split_off(count);
    Some(items.into_iter().zip(values).collect())
}

/// A region has a tree of bitmaps for each order. In its last bitmap, a cleared bit is a free block of `2^order` pages.
fn add_region(free: &mut PageSet, region: Range<u64>, state: &[u8]) -> Option<()> {
    let orders = u32::from(*state.first()?) + 1;
    let len = u32_at(state, 4).filter(|len| *len as u64 <= region.end - region.start)?;
    for order in 0..orders {
        let tree = part(state, 8, orders as usize, order as usize)?;
        let height = u32_at(tree, 0)?;
        let bitmap = part(tree, 4, height, height.checked_sub(1)?)?;
        let blocks = u32_at(bitmap, 0).filter(|blocks| Some(*blocks) == len.checked_shr(order))?;
        let bits = bitmap.get(4..4 + blocks.div_ceil(8))?;
        for block in (0..blocks).filter(|block| bits[block / 8] >> (block % 8) & 1 == 0) {
            let first = region.start + ((block as u64) << order);
            free.insert(first..first + (1 << order));
        }
    }
    Some(())
}

/// Returns one of `count` adjacent parts. They follow the list of their end offsets, which begins at `ends_at`.
fn part(bytes: &[u8], ends_at: usize, count: usize, number: usize) -> Option<&[u8]> {
    let end_of = |number: usize| u32_at(bytes, ends_at + 4 * number);
    let start = number.checked_sub(1).map_or(Some(ends_at + 4 * count), end_of)?;
    bytes.get(start..end_of(number)?)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use redb::backends::InMemoryBackend;

    use super::*;

    const TABLE: redb::TableDefinition<'_, u32, &[u8]> = redb::TableDefinition::new("pairs");

    #[test]
    fn the_list_agrees_with_the_allocator_and_a_stale_one_is_ignored() {
        let pages = Pages { file: Arc::new(InMemoryBackend::new()), status: Arc::default() };
        let database = redb::Builder::new().create_with_backend(pages.clone()).unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        for round in 0..12 {
            let mut transaction = database.begin_write().unwrap();
            let saves_list = round % 4 != 3;
            transaction.set_quick_repair(saves_list);
            let mut table = transaction.open_table(TABLE).unwrap();
            for _ in 0..100 {
                table.insert(random.u32(..500), &vec![7; random.usize(..20_000)][..]).unwrap();
                table.remove(random.u32(..500)).unwrap();
            }
            drop(table);
            // Keeps redb from freeing pages after it has saved the list.
            let reader = redb::ReadableDatabase::begin_read(&database).unwrap();
            transaction.commit().unwrap();
            let Some(free) = read(&pages) else {
                assert!(!saves_list, "round {round}");
                continue;
            };
            assert!(saves_list, "round {round}");
            let used = (1..pages.len().unwrap() / PAGE as u64).filter(|page| !free.contains(*page)).count() as u64;
            let allocated = database.begin_write().unwrap().stats().unwrap().allocated_pages();
            assert!((allocated..allocated + 64).contains(&used), "round {round}: {used} pages, not {allocated}");
            drop(reader);
        }
    }
}
