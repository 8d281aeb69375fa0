//! A map used as an index from keys of at most 255 bytes to numbers, which is read and updated without allocating.

use super::OrderedMap;
use super::ahead::{GROUP, Likely};
use super::pairs::Pair;

/// Updates a group of keys that were looked up together.
pub(crate) struct Numbers<'a> {
    map: &'a mut OrderedMap,
    likely: [Likely; GROUP],
    len: usize,
}

impl<'a> Numbers<'a> {
    /// Takes up to [`GROUP`] keys.
    pub(crate) fn prefetch<'k>(map: &'a mut OrderedMap, keys: impl Iterator<Item = &'k [u8]> + Clone) -> Self {
        Self { len: keys.clone().count(), likely: map.look_ahead(keys), map }
    }

    /// The numbers of the keys, or rarely of other keys with a similar hash.
    pub(crate) fn likely_values(&self) -> [Option<u64>; GROUP] {
        std::array::from_fn(|at| {
            let likely = self.likely[..self.len].get(at)?;
            let leaf = &self.map.chunks.get(likely.chunk)?.leaf;
            Some(number(leaf.at(leaf.candidate(likely.hash)?).slices().1))
        })
    }

    /// Replaces the number of `key`, which is at index `at` of the group. `None` stands for a missing key. After removing keys, call
    /// [`OrderedMap::tidy`].
    pub(crate) fn update(&mut self, at: usize, key: &[u8], change: impl FnOnce(Option<u64>) -> Option<u64>) {
        let likely = self.map.confirm(key, Some(self.likely[at]));
        let old = self.map.number_at(key, likely);
        match change(old) {
            new if new == old => None,
            Some(new) => self.map.put_pair(Pair::Short { key, value: &new.to_le_bytes() }, likely),
            None => self.map.delete(key, likely),
        };
    }
}

impl OrderedMap {
    pub(crate) fn number(&self, key: &[u8]) -> Option<u64> {
        self.number_at(key, self.likely(key))
    }

    fn number_at(&self, key: &[u8], likely: Likely) -> Option<u64> {
        self.find(key, likely).map(|(leaf, place)| number(leaf.at(place).slices().1))
    }
}

/// Decodes a value that [`Numbers::update`] has stored.
pub(crate) fn number(value: &[u8]) -> u64 {
    u64::from_le_bytes(value.try_into().expect("an index holds only numbers"))
}
