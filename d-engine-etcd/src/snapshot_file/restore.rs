//! Converts a snapshot file to an archive, from which a new cluster can be restored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;

use d_engine::Error;
use d_engine::archive::Archive;
use d_engine::command::{KvRecord, MAX_TTL_MS};
use d_engine::recovery::Seed;

use super::{KeyEntry, ReadError, Reader};
use crate::backend::convert::machine_revision;

/// The time to live of a lease that has ended but still has keys. The new cluster then deletes them, and notifies its watchers.
const ENDED_TTL_MS: u64 = 1_000;

impl Reader {
    /// Returns an archive with the same keys, revisions, versions and leases, for [`d_engine::recovery::restore`]. Users and earlier
    /// revisions are not included. Each member can convert its own copy of the file.
    ///
    /// If the snapshot [is protected](Reader::is_protected), the archive has access control on. Create the first admin with
    /// [`d_engine::access::recover_admin`].
    ///
    /// `name` is used in errors. `scratch` must be an empty file that is open for reading and writing; it receives the keys and values.
    ///
    /// # Errors
    /// Returns `Invalid` if a key is too long, `Corrupt` if a record is damaged, and `Io` or `NoSpace` for errors of either file.
    pub fn into_archive(self, name: &Path, scratch: File) -> Result<Archive, Error> {
        let ttl_ms = |seconds: i64| seconds.max(0).unsigned_abs().saturating_mul(1_000).clamp(ENDED_TTL_MS, MAX_TTL_MS);
        let mut leases: BTreeMap<_, _> =
            self.leases().iter().map(|(id, seconds)| (id.cast_unsigned(), ttl_ms(*seconds))).collect();
        let mut leased = BTreeSet::new();
        for (key, entry) in self.keys().iter().filter(|(_, entry)| entry.lease != 0) {
            leases.entry(entry.lease.cast_unsigned()).or_insert(ENDED_TTL_MS);
            leased.insert((entry.lease.cast_unsigned(), key.clone()));
        }
        let revision = machine_revision(self.revision()).unwrap_or(0);
        let records = self.keys().values().map(|entry| self.record(entry));
        Archive::of_seed(name, Seed { revision, leases, leased, is_access_on: self.is_protected(), records }, scratch)
    }

    fn record(&self, entry: &KeyEntry) -> Result<KvRecord, Error> {
        let found = self.read(entry).map_err(|error| match error {
            ReadError::Io(source) => Error::io("reading the etcd snapshot", source),
            error => Error::corrupt(error.to_string()),
        })?;
        // The seed rejects 0 as a revision or version.
        let [created, modified] =
            [found.create_revision, found.mod_revision].map(|at| machine_revision(at).unwrap_or(0));
        let mut record =
            KvRecord::new(found.key, found.value, created, modified, found.version.try_into().unwrap_or(0));
        record.lease = found.lease.cast_unsigned();
        Ok(record)
    }
}
