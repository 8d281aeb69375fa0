//! Decides which keys and leases are imported, and in which transactions. No I/O.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use d_engine::command::{MAX_KEY_LEN, MAX_TTL_MS, MAX_TXN_OPS};

use crate::snapshot_file::{KeyEntry, Reader};

/// Bytes of a transaction with several keys. A node accepts that many whatever its `limits.max_value_bytes` is.
const BATCH_LEN_MAX: usize = MAX_KEY_LEN;
/// An upper bound of what the encoding of a put adds to key and value.
const PUT_OVERHEAD_LEN: usize = 32;
/// Leases in one keep-alive: 32 KiB, which every node accepts.
const KEEP_ALIVE_IDS_MAX: usize = 4096;

/// What an import copies, and what it does not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// etcd's revision that is copied.
    pub source_revision: i64,
    /// Keys that are written.
    pub keys: u64,
    /// Bytes of these keys and their values.
    pub bytes: u64,
    /// Leases that are granted.
    pub leases: u64,
    /// Keys that are left out because their lease has ended.
    pub expired_keys: u64,
    /// Leases of more than ten years, which become leases of ten years.
    pub shortened_leases: u64,
}

/// The keys of one transaction.
pub(super) type Batch = Vec<KeyEntry>;
type Key<'a> = (&'a Bytes, &'a KeyEntry);

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) summary: Summary,
    /// Time to live in milliseconds, by id.
    pub(super) leases: BTreeMap<u64, u64>,
    pub(super) unleased: Vec<Batch>,
    /// Stages that are written one after the other; the batches of one stage in any order.
    pub(super) leased: Vec<Vec<Batch>>,
    /// The shortest key, the longest key, and the largest value: a target that accepts these accepts all.
    pub(super) extremes: Batch,
}

impl Plan {
    pub(super) fn new(snapshot: &Reader, prefix: &[u8]) -> Self {
        let ttl_ms = |id: i64| {
            let seconds = snapshot.leases().get(&id).filter(|seconds| **seconds > 0)?;
            Some(seconds.unsigned_abs().saturating_mul(1000))
        };
        let selected = snapshot.keys().iter().filter(|(key, _)| key.starts_with(prefix));
        let (keys, expired): (Vec<Key<'_>>, _) =
            selected.partition(|(_, entry)| entry.lease == 0 || ttl_ms(entry.lease).is_some());
        // A lease without keys belongs to no prefix.
        let all_leases = snapshot.leases().keys().copied().filter(|_| prefix.is_empty());
        let ids = keys.iter().map(|(_, entry)| entry.lease).chain(all_leases);
        let leases: BTreeMap<u64, u64> = ids.filter_map(|id| Some((id.cast_unsigned(), ttl_ms(id)?))).collect();
        let summary = Summary {
            source_revision: snapshot.revision(),
            keys: keys.len() as u64,
            bytes: keys.iter().map(|(key, entry)| (key.len() + entry.value_len) as u64).sum(),
            leases: leases.len() as u64,
            expired_keys: expired.len() as u64,
            shortened_leases: leases.values().filter(|ttl_ms| **ttl_ms > MAX_TTL_MS).count() as u64,
        };
        let extremes = [
            keys.iter().min_by_key(|(key, _)| key.len()),
            keys.iter().max_by_key(|(key, _)| key.len()),
            keys.iter().max_by_key(|(_, entry)| entry.value_len),
        ];
        let extremes = extremes.into_iter().flatten().map(|(_, entry)| **entry).collect();
        let (unleased, leased) = keys.into_iter().partition(|(_, entry)| entry.lease == 0);
        Self {
            summary,
            leases: leases.into_iter().map(|(id, ttl_ms)| (id, ttl_ms.min(MAX_TTL_MS))).collect(),
            unleased: batches(unleased),
            leased: stages(leased).into_iter().map(batches).collect(),
            extremes,
        }
    }

    /// Groups the leases by time to live, so that one short lease does not set the pace of keep-alives for all.
    pub(super) fn lease_groups(&self) -> Vec<LeaseGroup> {
        let mut ids = Vec::from_iter(self.leases.keys().copied());
        ids.sort_by_cached_key(|id| self.leases[id]);
        let group =
            |ids: &[u64]| LeaseGroup { ids: ids.to_vec(), ttl_min: Duration::from_millis(self.leases[&ids[0]]) };
        ids.chunks(KEEP_ALIVE_IDS_MAX).map(group).collect()
    }
}

/// The leases of one keep-alive.
pub(super) struct LeaseGroup {
    pub(super) ids: Vec<u64>,
    pub(super) ttl_min: Duration,
}

/// Puts the n-th contender of each lock or election into stage n, and all other keys into stage 0.
///
/// A contender's key is the lock's name followed by its lease in hexadecimal digits, and the one with the lowest create revision
/// holds the lock. Written in key order, the lock would change hands; written in one transaction, all would hold it.
fn stages(mut keys: Vec<Key<'_>>) -> Vec<Vec<Key<'_>>> {
    keys.sort_by_key(|(_, entry)| entry.create_revision);
    let mut stages: Vec<Vec<Key<'_>>> = Vec::new();
    let mut last_stage: HashMap<&[u8], usize> = HashMap::new();
    for (key, entry) in keys {
        let lock = lock_name(key, entry.lease);
        let stage = lock.map_or(0, |lock| *last_stage.entry(lock).and_modify(|stage| *stage += 1).or_default());
        match stages.get_mut(stage) {
            Some(stage) => stage.push((key, entry)),
            None => stages.push(vec![(key, entry)]),
        }
    }
    stages
}

/// Returns a contender's key without its lease. Go formats a negative id with a sign, and Rust and Java as its two's complement.
fn lock_name(key: &[u8], lease: i64) -> Option<&[u8]> {
    let sign = if lease < 0 { "-" } else { "" };
    let suffixes = [format!("{sign}{:x}", lease.unsigned_abs()), format!("{lease:x}")];
    suffixes.iter().find_map(|suffix| key.strip_suffix(suffix.as_bytes()))
}

fn batches(keys: Vec<Key<'_>>) -> Vec<Batch> {
    let (mut batches, mut batch_len) = (Vec::<Batch>::new(), 0);
    for (key, entry) in keys {
        let len = key.len() + entry.value_len + PUT_OVERHEAD_LEN;
        batch_len += len;
        match batches.last_mut() {
            Some(batch) if batch.len() < MAX_TXN_OPS && batch_len <= BATCH_LEN_MAX => batch.push(*entry),
            _ => {
                batches.push(vec![*entry]);
                batch_len = len;
            }
        }
    }
    batches
}
