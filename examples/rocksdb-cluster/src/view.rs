//! Queries and scans of the documents at one point in time.

use std::sync::{Arc, PoisonError};

use d_engine::state_machine::{LogId, Result};
use rocksdb::{IteratorMode, ReadOptions, Snapshot};

use crate::database::{CLIENTS, DOCUMENTS, Database, META, PROGRESS, Progress, TAGS, tag_key, translate};

const FOUND_MAX: usize = 10_000;
/// An iterator keeps the files alive that compactions replace, so a long scan takes a new one after this many bytes.
const ITERATOR_BYTES_MAX: usize = 1 << 20;

/// The state after one entry. Later writes and installed snapshots do not affect it. Its methods may block.
pub struct View {
    frozen: Frozen,
    progress: Progress,
}

self_cell::self_cell! {
    /// A RocksDB snapshot that keeps its database open.
    struct Frozen {
        owner: Arc<Database>,
        #[covariant]
        dependent: Snapshot,
    }
}

impl View {
    pub(crate) fn new(database: &Arc<Database>) -> Self {
        let progress = database.progress.read().unwrap_or_else(PoisonError::into_inner);
        let frozen = Frozen::new(Arc::clone(database), |database| database.db.snapshot());
        Self { frozen, progress: *progress }
    }

    /// Returns the last entry that the view reflects.
    pub fn applied(&self) -> LogId {
        self.progress.applied
    }

    /// Returns the number of documents.
    pub fn count(&self) -> u64 {
        self.progress.documents
    }

    /// Returns a document as it was written.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn get(&self, id: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.get_in(DOCUMENTS, id)
    }

    /// Returns the IDs above `after` of the documents with this tag, in order. `limit` is capped at 10,000.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn find(&self, tag: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        let mut options = ReadOptions::default();
        options.set_iterate_range(tag_key(tag, after) + "\0"..format!("{tag}\x01"));
        let pairs = self.pairs(TAGS, options).take(limit.min(FOUND_MAX));
        pairs.map(|pair| Ok(String::from_utf8_lossy(&pair?.0[tag.len() + 1..]).into())).collect()
    }

    pub(crate) fn get_in(&self, family: &str, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.frozen.borrow_dependent().get_cf(self.frozen.borrow_owner().family(family), key).map_err(translate)
    }

    /// Passes the progress and every pair to `visit`, in order, each after the name of its column family.
    pub(crate) fn for_each_pair(&self, mut visit: impl FnMut(&str, &[u8], &[u8]) -> Result<()>) -> Result<()> {
        if let Some(progress) = self.get_in(META, PROGRESS)? {
            visit(META, PROGRESS.as_bytes(), &progress)?;
        }
        for family in [DOCUMENTS, TAGS, CLIENTS] {
            let mut next = Some(Vec::new());
            while let Some(start) = next.take() {
                let mut options = ReadOptions::default();
                options.fill_cache(false);
                options.set_iterate_lower_bound(start);
                let mut bytes = 0;
                for pair in self.pairs(family, options) {
                    let (key, value) = pair?;
                    visit(family, &key, &value)?;
                    bytes += key.len() + value.len();
                    if bytes >= ITERATOR_BYTES_MAX {
                        next = Some([&key[..], b"\0"].concat());
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    fn pairs(&self, family: &str, options: ReadOptions) -> impl Iterator<Item = Result<Pair>> {
        let family = self.frozen.borrow_owner().family(family);
        let pairs = self.frozen.borrow_dependent().iterator_cf_opt(family, options, IteratorMode::Start);
        pairs.map(|pair| pair.map_err(translate))
    }
}

type Pair = (Box<[u8]>, Box<[u8]>);
