//! An upper bound on the length of each key's record, which is known before the record is read.
//!
//! [`get_many`](d_engine_core::KvStore::get_many) has no limit in bytes, so its caller must know which keys are expensive. Long records
//! are counted by a 16-bit hash of their user key, in at most 2 MiB. A collision only makes a batch of reads smaller.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Records up to this length are not counted. More than 1,000 of them can be read at once.
const SHORT_LEN_MAX: usize = 2 << 10;

#[derive(Debug, Default)]
pub(crate) struct LongRecords(BTreeMap<u16, Bucket>);

#[derive(Debug, Default)]
struct Bucket {
    records: u32,
    /// The longest record since the bucket was last empty.
    len_max: u32,
}

impl LongRecords {
    pub(crate) fn len_max(&self, key: &[u8]) -> usize {
        if self.0.is_empty() {
            return SHORT_LEN_MAX;
        }
        self.0.get(&hash(key)).map_or(SHORT_LEN_MAX, |bucket| bucket.len_max as usize)
    }

    pub(crate) fn add(&mut self, key: &[u8], len: usize) {
        if len > SHORT_LEN_MAX {
            let bucket = self.0.entry(hash(key)).or_default();
            bucket.records += 1;
            bucket.len_max = bucket.len_max.max(len as u32);
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8], len: usize) {
        if len > SHORT_LEN_MAX {
            self.subtract(hash(key), 1);
        }
    }

    pub(crate) fn remove_all(&mut self, removed: &Self) {
        removed.0.iter().for_each(|(hash, bucket)| self.subtract(*hash, bucket.records));
    }

    fn subtract(&mut self, hash: u16, records: u32) {
        let Entry::Occupied(mut bucket) = self.0.entry(hash) else { return };
        if bucket.get().records > records {
            bucket.get_mut().records -= records;
        } else {
            bucket.remove();
        }
    }

    /// Appends `hash u16 | records u32 | len_max u32` for each bucket, little-endian.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for (hash, bucket) in &self.0 {
            out.extend(hash.to_le_bytes());
            out.extend(bucket.records.to_le_bytes());
            out.extend(bucket.len_max.to_le_bytes());
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let decode = |bytes: &[u8]| {
            let (hash, rest) = bytes.split_first_chunk()?;
            let (records, len_max) = rest.split_first_chunk()?;
            let len_max = u32::from_le_bytes(len_max.try_into().ok()?);
            Some((u16::from_le_bytes(*hash), Bucket { records: u32::from_le_bytes(*records), len_max }))
        };
        bytes.chunks(10).map(decode).collect::<Option<_>>().map(Self)
    }
}

fn hash(key: &[u8]) -> u16 {
    crc32fast::hash(key) as u16
}
