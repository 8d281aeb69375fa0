//! Writes keys and leases as a snapshot file that etcd restores.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _};

use prost::Message as _;

use super::contents::Contents;
use super::schema::{
    AUTH_BUCKET, AUTH_ENABLED_KEY, COMPACTION_KEYS, FIRST_REVISION, KEY_BUCKET, LEASE_BUCKET, Lease, META_BUCKET,
    OTHER_BUCKETS, Revision,
};
use super::spool::Spool;
use super::tree_writer::TreeWriter;
use crate::proto::mvccpb::KeyValue;

/// Writes the snapshot of an etcd that was compacted at its latest revision, and has no members or users.
///
/// etcd sorts records by revision, while callers have them by key. So records are first spooled to the file, and
/// [`finish`](Writer::finish) builds the database behind them and moves it to the front. Until then the file has up to twice its
/// final length; memory holds 24 bytes for each key, and up to 16 MiB of values.
#[derive(Debug)]
pub struct Writer {
    spool: Spool,
    leases: BTreeMap<i64, i64>,
    is_protected: bool,
}

impl Writer {
    /// Empties `file`, which must be open for reading and writing.
    ///
    /// # Errors
    /// Those of the file.
    pub fn new(mut file: File) -> io::Result<Self> {
        // After a truncation to zero, ext4 flushes the whole file when it is closed.
        if file.metadata()?.len() > 0 {
            file.set_len(0)?;
        }
        file.rewind()?;
        Ok(Self { spool: Spool::new(file), leases: BTreeMap::new(), is_protected: false })
    }

    /// Adds a key, with etcd's revisions. Keys may come in any order, each once.
    ///
    /// If its lease is never added, that lease gets a time to live of 0: etcd would keep a key of an unknown lease for ever.
    ///
    /// # Errors
    /// Those of the file.
    pub fn key(&mut self, key: &KeyValue) -> io::Result<()> {
        self.spool.push(key.mod_revision, &key.encode_to_vec())?;
        if key.lease != 0 {
            self.leases.entry(key.lease).or_insert(0);
        }
        Ok(())
    }

    /// Adds a lease with the time to live that it was granted, before or after its keys.
    pub fn lease(&mut self, id: i64, ttl_seconds: i64) {
        self.leases.insert(id, ttl_seconds);
    }

    /// Records that the store has access control on, so that a restore of the snapshot does too.
    pub fn protect(&mut self) {
        self.is_protected = true;
    }

    /// Completes the snapshot as of `revision`. Returns the file, rewound and not synced.
    ///
    /// # Errors
    /// Those of the file; `InvalidInput` if a key was changed after `revision`.
    pub fn finish(self, revision: i64) -> io::Result<File> {
        self.into_contents(revision)?.into_file()
    }

    /// Like [`finish`](Self::finish), but returns a stream, for which nothing more is written.
    pub(crate) fn into_contents(self, revision: i64) -> io::Result<Contents> {
        let Self { spool, leases, is_protected } = self;
        let spool = spool.finish()?;
        if let Some(last) = spool.last_revision().filter(|last| *last > revision) {
            let why = format!("a snapshot at revision {revision} cannot contain a key from revision {last}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        let lens = spool.lens().map(|len| Revision::LEN + len);
        let (mut database, leaves) = TreeWriter::new(KEY_BUCKET, lens, |at| spool.key(at).into())?;

        // As bytes, negative ids sort last.
        let leases = leases.range(0..).chain(leases.range(..0));
        let lease = |id: i64, ttl_seconds| (id.to_be_bytes().to_vec(), Lease { id, ttl_seconds }.encode_to_vec());
        database.bucket(LEASE_BUCKET, leases.map(|(id, ttl_seconds)| lease(*id, *ttl_seconds)))?;

        // The compaction makes etcd refuse reads of the history that the file lacks, and resume at `revision` even if the last
        // change was a deletion.
        let compactions = COMPACTION_KEYS.into_iter().filter(|_| revision > FIRST_REVISION);
        database.bucket(META_BUCKET, compactions.map(|key| (key.to_vec(), Revision::encode(revision, 0).into())))?;

        database.bucket(AUTH_BUCKET, is_protected.then(|| (AUTH_ENABLED_KEY.to_vec(), vec![1])))?;

        for name in OTHER_BUCKETS {
            database.bucket(name, [])?;
        }
        Ok(Contents::new(database.finish()?, leaves, spool))
    }
}
