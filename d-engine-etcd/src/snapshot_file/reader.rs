//! Reads the latest keys and the leases of a snapshot file.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{Write as _, sink};
use std::sync::Mutex;

use bytes::Bytes;
use d_engine_core::snapshot::ChecksumWriter;
use d_engine_core::sync::lock;
use prost::Message;

use super::ReadError;
use super::contents::HASH_LEN;
use super::io_at::{chunks, read_at};
use super::schema::{
    AUTH_BUCKET, AUTH_ENABLED_KEY, COMPACTION_KEYS, FIRST_REVISION, KEY_BUCKET, LEASE_BUCKET, Lease, META_BUCKET,
    Revision,
};
use super::tree_reader::TreeReader;
use crate::proto::mvccpb::KeyValue;

/// The length of a database is a multiple of this, so the remainder says whether a hash follows it.
const SECTOR_LEN: u64 = 512;

/// A snapshot that has been checked from end to end. Keys and leases are in memory; values stay in the file.
#[derive(Debug)]
pub struct Reader {
    /// The lock guards the file's cursor.
    file: Mutex<File>,
    keys: BTreeMap<Bytes, KeyEntry>,
    leases: BTreeMap<i64, i64>,
    revision: i64,
    has_hash: bool,
    is_protected: bool,
}

/// What is known of a key without reading its value.
#[derive(Debug, Clone, Copy)]
pub struct KeyEntry {
    /// The revision that created the key.
    pub create_revision: i64,
    /// Its lease; 0: none.
    pub lease: i64,
    /// Bytes of its value.
    pub value_len: usize,
    offset: u64,
    len: usize,
}

impl Reader {
    /// Checks and indexes a file of `etcdctl snapshot save`, or the `member/snap/db` of a stopped etcd.
    ///
    /// # Errors
    /// The file is in use, of another kind, truncated or damaged.
    pub fn open(file: File) -> Result<Self, ReadError> {
        // A file system without locks is no reason to refuse a backup.
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(ReadError::Locked);
        }
        let len = file.metadata()?.len();
        let database = TreeReader::open(&file, len)?;
        let has_hash = check_hash(&file, len)?;
        let compacted = compacted(&database)?;
        let (keys, last_change) = replay(&database, compacted)?;
        // A compaction removes tombstones, also that of the last change.
        let revision = last_change.max(compacted);
        let mut leases = BTreeMap::new();
        database.bucket(LEASE_BUCKET, &mut |element| {
            let Lease { id, ttl_seconds } = decode(element.value, element.offset)?;
            if id == 0 || element.key != id.to_be_bytes()[..] {
                return Err(damaged_record(
                    element.offset,
                    "contains a lease whose id is zero or does not match its key",
                ));
            }
            leases.insert(id, ttl_seconds);
            Ok(())
        })?;
        let is_protected = is_auth_enabled(&database)?;
        Ok(Self { file: Mutex::new(file), keys, leases, revision, has_hash, is_protected })
    }

    /// etcd's revision when the snapshot was taken.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether the file ends with a hash. Without one, damage within a key or a value goes unnoticed.
    pub fn has_hash(&self) -> bool {
        self.has_hash
    }

    /// Whether the store had access control on, which etcd calls authentication.
    pub fn is_protected(&self) -> bool {
        self.is_protected
    }

    /// The keys that exist at [`revision`](Reader::revision).
    pub fn keys(&self) -> &BTreeMap<Bytes, KeyEntry> {
        &self.keys
    }

    /// The granted time to live of each lease in seconds, by id.
    pub fn leases(&self) -> &BTreeMap<i64, i64> {
        &self.leases
    }

    /// Reads one of [`keys`](Reader::keys) with its value.
    ///
    /// # Errors
    /// The file cannot be read, or has changed since it was opened.
    pub fn read(&self, entry: &KeyEntry) -> Result<KeyValue, ReadError> {
        let file = lock(&self.file);
        decode(read_at(&file, entry.offset, entry.len)?.into(), entry.offset)
    }
}

/// Checks the hash at the end of the file, and returns whether there is one.
fn check_hash(file: &File, len: u64) -> Result<bool, ReadError> {
    match len % SECTOR_LEN {
        0 => return Ok(false),
        HASH_LEN => {}
        rest => {
            return Err(ReadError::damaged(format_args!(
                "found {rest} trailing bytes after the database, expected a {HASH_LEN}-byte checksum"
            )));
        }
    }
    let mut hash = ChecksumWriter::new(sink());
    for (offset, chunk_len) in chunks(len - HASH_LEN) {
        hash.write_all(&read_at(file, offset, chunk_len)?)?;
    }
    if hash.finish().1.as_ref() != read_at(file, len - HASH_LEN, HASH_LEN as usize)? {
        return Err(ReadError::damaged("SHA-256 checksum mismatch"));
    }
    Ok(true)
}

/// The keys that are left after all changes, and the revision of the last change.
fn replay(database: &TreeReader<'_>, compacted: i64) -> Result<(BTreeMap<Bytes, KeyEntry>, i64), ReadError> {
    let (mut keys, mut last) = (BTreeMap::new(), FIRST_REVISION);
    database.bucket(KEY_BUCKET, &mut |element| {
        let (offset, len) = (element.offset, element.value.len());
        let revision = decode_revision(&element.key, offset)?;
        // A restore with `--bump-revision` stores an empty record under the new revision and marks that revision as compacted.
        if len == 0 && !revision.is_tombstone && revision.main <= compacted {
            return Ok(());
        }
        let KeyValue { key, value, create_revision, mod_revision, lease, .. } = decode(element.value, offset)?;
        if revision.is_tombstone {
            keys.remove(&key);
        } else if mod_revision == revision.main {
            // A copy, because a slice would keep the whole page in memory.
            let key = Bytes::copy_from_slice(&key);
            keys.insert(key, KeyEntry { create_revision, lease, value_len: value.len(), offset, len });
        } else {
            return Err(damaged_record(offset, "is stored under the wrong revision"));
        }
        last = revision.main;
        Ok(())
    })?;
    Ok((keys, last))
}

/// The revision of the latest compaction, finished or not.
fn compacted(database: &TreeReader<'_>) -> Result<i64, ReadError> {
    let mut revision = FIRST_REVISION;
    database.bucket(META_BUCKET, &mut |element| {
        if COMPACTION_KEYS.contains(&&element.key[..]) {
            revision = revision.max(decode_revision(&element.value, element.offset)?.main);
        }
        Ok(())
    })?;
    Ok(revision)
}

/// A damaged value counts as enabled.
fn is_auth_enabled(database: &TreeReader<'_>) -> Result<bool, ReadError> {
    let mut is_enabled = false;
    database.bucket(AUTH_BUCKET, &mut |element| {
        is_enabled |= element.key == AUTH_ENABLED_KEY && element.value[..] != [0];
        Ok(())
    })?;
    Ok(is_enabled)
}

fn decode_revision(bytes: &[u8], offset: u64) -> Result<Revision, ReadError> {
    Revision::decode(bytes).ok_or_else(|| damaged_record(offset, "has a malformed revision"))
}

fn decode<T: Message + Default>(record: Bytes, offset: u64) -> Result<T, ReadError> {
    T::decode(record).map_err(|error| damaged_record(offset, &format!("is malformed: {error}")))
}

fn damaged_record(offset: u64, what: &str) -> ReadError {
    ReadError::damaged(format_args!("the record at byte {offset} {what}"))
}
