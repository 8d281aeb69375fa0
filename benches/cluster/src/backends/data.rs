//! The keys and values of the load, which let a reader verify a value without tracking the writes.

use bytes::Bytes;

use super::VALUE_BYTES;
use crate::repeat::pick;
use crate::writes::{key, value};

/// A store that was loaded with the keys `0..keys`.
#[derive(Clone, Copy)]
pub(super) struct Data {
    pub(super) keys: u64,
}

impl Data {
    /// The key and value of the put with this number. The value starts with the number, and is otherwise incompressible.
    pub(super) fn put(self, number: u64) -> (String, Bytes) {
        let header = number.to_be_bytes();
        let rest = value(!number, VALUE_BYTES - header.len());
        (key(self.key_of_put(number)), [&header[..], &rest].concat().into())
    }

    pub(super) fn key_of_put(self, number: u64) -> u64 {
        pick(number, self.keys)
    }

    /// Not derived from a request's number, or reads would follow the puts or the warm-up, and find their keys cached.
    pub(super) fn random_key(self) -> u64 {
        fastrand::u64(..self.keys)
    }

    /// Fails unless the key was loaded with this value, or a put writes it to that key.
    pub(super) fn verify(self, key_number: u64, found: &[u8]) -> Result<(), String> {
        let put = found.first_chunk().map(|header| u64::from_be_bytes(*header));
        let is_written = put.is_some_and(|put| self.key_of_put(put) == key_number && self.put(put).1 == found);
        if is_written || value(key_number, VALUE_BYTES) == found {
            Ok(())
        } else {
            Err(format!("{} is missing or has another value", key(key_number)))
        }
    }

    /// A random key in each quarter of the store. A count's cost depends on where it starts, so the four always average to the
    /// middle: a slow system, which has time for one pass only, gets ranges as long as the others'.
    pub(super) fn page_starts(self, pass: u64) -> [u64; 4] {
        let last = self.keys - 1;
        let outer = pick(pass, last / 4 + 1);
        let inner = last / 2 - outer;
        [outer, last - inner, inner, last - outer]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn only_the_values_of_a_key_pass_verification() {
        let data = Data { keys: 1000 };
        let number = data.key_of_put(7);
        for found in [data.put(7).1, value(number, VALUE_BYTES)] {
            assert!(data.verify(number, &found).is_ok());
            assert!(data.verify(number + 1, &found).is_err());
            assert!(data.verify(number, &found[..100]).is_err());
        }
        assert!(data.verify(number, &[]).is_err());
    }

    #[test]
    fn pages_vary_but_every_pass_counts_the_same_number_of_keys() {
        for keys in [1, 2, 7, 1_000_000] {
            let passes = Vec::from_iter((0..20).map(|pass| Data { keys }.page_starts(pass)));
            assert!(passes.iter().all(|starts| starts.iter().sum::<u64>() == 2 * (keys - 1)));
            let distinct = BTreeSet::from_iter(passes.concat());
            assert!(distinct.iter().all(|start| *start < keys));
            assert_eq!(distinct.len() as u64, keys.min(80));
        }
    }
}
