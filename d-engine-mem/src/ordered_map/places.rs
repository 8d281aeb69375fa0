//! A chunk's hash table, which maps a key's hash to its place. A lookup reads only this table and the pair.
//!
//! Any search in sorted keys has several dependent cache misses. This table has one, at an address that follows from the hash.

use super::CHUNK_MAX;

/// Twice the pairs of a full chunk: a search ends after a step or two. A power of two.
const SLOTS: usize = 2 * CHUNK_MAX;
/// With more slots than this in use, by keys or by what removed keys left, the table is made anew.
const USED_MAX: usize = SLOTS * 3 / 4;
const EMPTY: u16 = 0;
/// Left by a removed key; searches go on behind it.
const LEFT: u16 = 1;
/// A slot of a key: this bit, seven bits of the hash, the place.
const TAKEN: u16 = 1 << 15;
const PLACE: u16 = 0xff;

const _: () = assert!(
    SLOTS.is_power_of_two() && CHUNK_MAX <= PLACE as usize + 1,
    "a position within a chunk must fit in eight bits"
);

/// A table from hashes to places below [`CHUNK_MAX`], updated for every pair that is added or removed.
#[derive(Debug, Clone)]
pub(super) struct Places {
    slots: [u16; SLOTS],
    used: usize,
}

impl Places {
    /// The table of these places, each with the hash of its key.
    pub(super) fn new(hashes: impl Iterator<Item = (usize, u64)>) -> Self {
        let mut places = Self { slots: [EMPTY; SLOTS], used: 0 };
        for (place, hash) in hashes {
            places.add(hash, place);
        }
        places
    }

    /// The place with this hash which `is_it`.
    pub(super) fn find(&self, hash: u64, is_it: impl Fn(usize) -> bool) -> Option<usize> {
        let wanted = tag(hash);
        for at in probes(hash) {
            let slot = self.slots[at];
            if slot & !PLACE == wanted && is_it(place(slot)) {
                return Some(place(slot));
            }
            if slot == EMPTY {
                break;
            }
        }
        None
    }

    /// Reads what a search for this hash begins with.
    pub(super) fn touch(&self, hash: u64) {
        std::hint::black_box(self.slots[hash as usize % SLOTS]);
    }

    /// The pair at `place` goes.
    pub(super) fn remove(&mut self, hash: u64, place: usize) {
        let gone = tag(hash) | place as u16;
        if let Some(slot) = probes(hash).find(|slot| self.slots[*slot] == gone) {
            self.slots[slot] = LEFT;
        }
    }

    /// Whether another key needs a table without what removed ones have left.
    pub(super) fn is_worn(&self) -> bool {
        self.used >= USED_MAX
    }

    pub(super) fn add(&mut self, hash: u64, place: usize) {
        debug_assert!(place < CHUNK_MAX, "a chunk must be split before it exceeds its capacity");
        if let Some(at) = probes(hash).find(|at| self.slots[*at] & TAKEN == 0) {
            self.used += usize::from(self.slots[at] == EMPTY);
            self.slots[at] = tag(hash) | place as u16;
        }
    }
}

fn probes(hash: u64) -> impl Iterator<Item = usize> {
    let first = hash as usize % SLOTS;
    (first..first + SLOTS).map(|at| at % SLOTS)
}

fn tag(hash: u64) -> u16 {
    TAKEN | (hash >> 48) as u16 & !PLACE
}

fn place(slot: u16) -> usize {
    usize::from(slot & PLACE)
}
