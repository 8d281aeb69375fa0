//! Remembers why redb has stopped, and translates its errors.
//!
//! After any failed access to its file, even a read, redb refuses further ones until it is reopened. Only one caller learns the cause,
//! which the node needs in order to decide when to restart.

use std::sync::{Arc, Mutex, OnceLock};

use d_engine_core::{Error, Result};
use redb::{BackendError, StorageBackend};

use crate::pages::Pages;
use crate::unpoisoned;

/// Passes redb's calls on to the pages.
#[derive(Debug, Clone)]
pub(crate) struct WatchedPages {
    pub(crate) pages: Pages,
    /// The latest error, because redb ignores that of a write which nothing depends on.
    cause: Arc<Mutex<Option<String>>>,
    /// An offset and a length.
    failed_read: Arc<OnceLock<(u64, usize)>>,
}

impl WatchedPages {
    pub(crate) fn new(pages: Pages) -> Self {
        Self { pages, cause: Arc::default(), failed_read: Arc::default() }
    }

    /// Translates an error from redb.
    pub(crate) fn explain(&self, doing: &str, error: impl Into<redb::Error>) -> Error {
        if let Some(damage) = self.pages.status.damage.get() {
            return Error::corrupt(damage);
        }
        let path = self.pages.status.path.display();
        match error.into() {
            redb::Error::Io(error) => Error::io(format!("{doing} {path}"), error),
            redb::Error::Backend(error) => error.downcast::<Error>().map_or_else(Error::Backend, |own| *own),
            redb::Error::Corrupted(what) => Error::corrupt(format!("{path}: {what}")),
            redb::Error::PreviousIo => self.check_reopen().err().unwrap_or(Error::Poisoned { why: self.cause() }),
            redb::Error::UnorderedKey => Error::invalid("the replacement data must be in ascending key order"),
            error => Error::backend(format!("{doing} {path}: {error}")),
        }
    }

    /// Returns the error that has the store reopened, if a read has stopped redb and now succeeds.
    pub(crate) fn check_reopen(&self) -> Result<()> {
        match self.failed_read.get() {
            Some(&(offset, len)) if self.pages.read(offset, &mut vec![0; len]).is_ok() => {
                Err(Error::backend(format!("the store must be reopened, because a read failed: {}", self.cause())))
            }
            _ => Ok(()),
        }
    }

    fn cause(&self) -> String {
        let cause = unpoisoned(self.cause.lock());
        format!("{}: {}", self.pages.status.path.display(), cause.as_deref().unwrap_or("I/O error"))
    }

    fn watch<T>(&self, result: Result<T, BackendError>) -> Result<T, BackendError> {
        result.inspect_err(|error| *unpoisoned(self.cause.lock()) = Some(error.to_string()))
    }
}

impl StorageBackend for WatchedPages {
    fn len(&self) -> Result<u64, BackendError> {
        self.watch(self.pages.len())
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        self.watch(self.pages.set_len(bytes))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.watch(self.pages.sync_data())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let result = self.watch(self.pages.read(offset, out));
        if matches!(result, Err(BackendError::Io(_))) {
            self.failed_read.get_or_init(|| (offset, out.len()));
        }
        result
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.watch(self.pages.write(offset, data))
    }
}
