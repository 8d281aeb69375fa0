//! Translates RocksDB's errors into those of the storage contract, and remembers the first failed write.

use std::fmt;
use std::io;
use std::sync::OnceLock;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::{Error, Result};
use rocksdb::ErrorKind;
use rustix::io::Errno;

/// The faults that a node waits out. It recognises them by their code, which RocksDB reports only as text. The text of `NFILE` contains
/// that of `MFILE`, so it comes first.
const SHORTAGES: [Errno; 3] = [Errno::NFILE, Errno::MFILE, Errno::NOMEM];
const DISK_FAULTS: [Errno; 4] = [Errno::NOSPC, Errno::DQUOT, Errno::ROFS, Errno::IO];

/// Translates an error that RocksDB returned while `doing`. The result is never retryable.
pub(crate) fn name_error(doing: &str, error: &rocksdb::Error) -> Error {
    let said = error.as_ref();
    let disk_fault = || find_code(error, &DISK_FAULTS).filter(|_| error.kind() == ErrorKind::IOError);
    if let Some(code) = find_code(error, &SHORTAGES).or_else(disk_fault) {
        let context = said.strip_suffix(&format!(": {}", text_of(code))).unwrap_or(said);
        return Error::io(format!("{doing}: {context}"), code.into());
    }
    match error.kind() {
        ErrorKind::Corruption => Error::corrupt(format!("{doing}: {said}")),
        // RocksDB looks only for files that its own records name.
        ErrorKind::IOError if said.contains("No such file or directory") => {
            Error::corrupt(format!("{doing}: a file is missing: {said}"))
        }
        ErrorKind::IOError => Error::io(doing, io::Error::other(said.to_owned())),
        ErrorKind::NotSupported => Error::unsupported(format!("{doing}: {said}")),
        _ => Error::backend(format!("{doing}: {said}")),
    }
}

fn find_code(error: &rocksdb::Error, codes: &[Errno]) -> Option<Errno> {
    codes.iter().copied().find(|code| error.as_ref().contains(&text_of(*code)))
}

/// Each C library has its own wording.
fn text_of(code: Errno) -> String {
    io::Error::from(code).to_string().replace(&format!(" (os error {})", code.raw_os_error()), "")
}

/// Makes a lack of space, descriptors or memory retryable, for a call that has changed nothing.
pub(crate) fn unchanged(error: Error) -> Error {
    match error {
        Error::Io { doing, source } => Error::refused(doing, source),
        other => other,
    }
}

/// One open store's failures. After the first failed write or sync it is not known what the disk holds, and every later
/// write fails.
pub(crate) struct Failures {
    place: OpenDirectory,
    first: OnceLock<String>,
}

impl fmt::Debug for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Failures").field("place", &self.place.path()).field("first", &self.first).finish()
    }
}

impl Failures {
    pub(crate) fn of(place: &OpenDirectory) -> Self {
        Self { place: place.clone(), first: OnceLock::new() }
    }

    /// An error if an earlier write or sync has failed.
    pub(crate) fn check(&self) -> Result<()> {
        match self.first.get() {
            None => Ok(()),
            Some(why) => Err(Error::Poisoned { why: why.clone() }),
        }
    }

    /// From now on every write fails.
    pub(crate) fn poison(&self, error: Error) -> Error {
        let error = self.place.explain(error);
        let _ = self.first.set(error.to_string());
        error
    }

    /// The result of a write or a sync; a failed one poisons.
    pub(crate) fn written<T>(&self, doing: &str, result: Result<T, rocksdb::Error>) -> Result<T> {
        result.map_err(|error| self.poison(self.name(doing, &error)))
    }

    /// The result of a write to the memtable, or of a flush. RocksDB resumes within seconds after `ENOSPC`, and keeps its memtables
    /// meanwhile. Every other error of a flush or a compaction stops it until it is reopened, including a quota (`error_handler.cc`).
    pub(crate) fn accepted<T>(&self, doing: &str, result: Result<T, rocksdb::Error>) -> Result<T> {
        result.map_err(|error| match self.name(doing, &error) {
            Error::Io { doing, source } if source.kind() == io::ErrorKind::StorageFull => Error::NoSpace { doing },
            other => self.poison(other),
        })
    }

    /// The result of a read. A failed one does not stop RocksDB.
    pub(crate) fn read<T>(&self, doing: &str, result: Result<T, rocksdb::Error>) -> Result<T> {
        result.map_err(|error| unchanged(self.name(doing, &error)))
    }

    fn name(&self, doing: &str, error: &rocksdb::Error) -> Error {
        self.place.explain(name_error(&format!("{doing} in {}", self.place.path().display()), error))
    }

    /// Damage that this crate noticed.
    pub(crate) fn damage(&self, what: &str) -> String {
        format!("{}: {what}", self.place.path().display())
    }
}
