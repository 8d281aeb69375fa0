//! Translates RocksDB's errors into those of the storage contract, and remembers the first failed write.

use std::fmt;
use std::io;
use std::sync::OnceLock;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::{Error, Result};
use rocksdb::ErrorKind;
use rustix::io::Errno;

/// What RocksDB says of a full disk.
const NO_SPACE: [&str; 2] = ["No space left on device", "Disk quota exceeded"];
/// What it says of a shortage of something else.
const SHORTAGES: [(&str, Errno); 3] = [
    ("Too many open files in system", Errno::NFILE),
    ("Too many open files", Errno::MFILE),
    ("Cannot allocate memory", Errno::NOMEM),
];
/// The faults that a node waits out. It recognises them by their code, which RocksDB reports only as text.
const DISK_FAULTS: [(&str, Errno); 2] = [("Read-only file system", Errno::ROFS), ("Input/output error", Errno::IO)];

/// What follows from what RocksDB said while `doing` was done.
pub(crate) fn name_error(doing: &str, error: &rocksdb::Error) -> Error {
    let said = error.as_ref();
    match error.kind() {
        ErrorKind::Corruption => Error::corrupt(format!("{doing}: {said}")),
        ErrorKind::IOError if NO_SPACE.iter().any(|words| said.contains(words)) => {
            Error::io(doing, io::Error::new(io::ErrorKind::StorageFull, said.to_owned()))
        }
        ErrorKind::IOError => match DISK_FAULTS.iter().find(|(words, _)| said.contains(words)) {
            Some((_, code)) => Error::io(format!("{doing}: {said}"), (*code).into()),
            // RocksDB looks only for files that its own records name.
            None if said.contains("No such file or directory") => {
                Error::corrupt(format!("{doing}: a file is missing: {said}"))
            }
            None => Error::io(doing, io::Error::other(said.to_owned())),
        },
        ErrorKind::NotSupported => Error::unsupported(format!("{doing}: {said}")),
        _ => Error::backend(format!("{doing}: {said}")),
    }
}

/// The error of a call that has left everything as it was: a full disk is then no more than that.
pub(crate) fn unchanged(error: Error) -> Error {
    match error {
        Error::Io { doing, source } if source.kind() == io::ErrorKind::StorageFull => Error::NoSpace { doing },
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
        self.read(doing, result).map_err(|error| self.poison(error))
    }

    /// The result of writing to memory, or of making files of what is there. RocksDB refuses that whole as long as it has no
    /// space for a file, keeps what it has in memory, and goes on by itself within seconds once there is space.
    pub(crate) fn accepted<T>(&self, doing: &str, result: Result<T, rocksdb::Error>) -> Result<T> {
        self.read(doing, result).map_err(|error| match unchanged(error) {
            full @ Error::NoSpace { .. } => full,
            other => self.poison(other),
        })
    }

    /// The result of a read.
    pub(crate) fn read<T>(&self, doing: &str, result: Result<T, rocksdb::Error>) -> Result<T> {
        result.map_err(|error| {
            let doing = format!("{doing} in {}", self.place.path().display());
            match SHORTAGES.iter().find(|(words, _)| error.as_ref().contains(words)) {
                Some((_, code)) => Error::refused(doing, (*code).into()),
                None => self.place.explain(name_error(&doing, &error)),
            }
        })
    }

    /// Damage that this crate noticed.
    pub(crate) fn damage(&self, what: &str) -> String {
        format!("{}: {what}", self.place.path().display())
    }
}
