//! One commit of a redb database. All calls to redb are in this file.

use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d_engine_core::{Bytes, Error, KeyRange, Result};
use redb::{ReadOnlyTable, ReadableDatabase, ReadableTable, ReadableTableMetadata, StorageBackend, TableDefinition};

use crate::failures::WatchedPages;
use crate::pages::{Pages, Status};
use crate::recent::Change;

type Slice = &'static [u8];
type Table<'a> = redb::Table<'a, Slice, Slice>;
pub(crate) type Pair = (Bytes, Bytes);

const TABLE: TableDefinition<'_, Slice, Slice> = TableDefinition::new("pairs");
/// After this many new keys in a row, a commit checks whether the next ones are adjacent, as those of a queue or a bulk load are.
const RUN_MIN: usize = 32;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) cache_bytes: usize,
    /// Whether each commit records which pages are free. Otherwise, opening reads the whole file after a crash.
    pub(crate) recovers_quickly: bool,
}

/// The contents of a database at one durable commit. They never change; a write returns the next tree.
pub(crate) struct Tree {
    // Declared first, so that its read transaction ends before the database closes.
    table: ReadOnlyTable<Slice, Slice>,
    database: Arc<Database>,
}

struct Database {
    redb: redb::Database,
    file: WatchedPages,
    settings: Settings,
}

impl Tree {
    /// Creates a database with these pairs in an empty file. `path` is the name of the file in errors.
    pub(crate) fn create(
        file: Arc<dyn StorageBackend>,
        path: PathBuf,
        settings: Settings,
        sorted: &[Pair],
    ) -> Result<Self> {
        Database::open(file, path, settings)?.commit(|table| append(table, sorted))
    }

    /// Opens the latest commit in a file, and makes it durable.
    pub(crate) fn open(file: Arc<dyn StorageBackend>, path: PathBuf, settings: Settings) -> Result<Self> {
        let damaged = |what: &str| Error::corrupt(format!("{}: {what}", path.display()));
        // redb would create a new database.
        if file.len().is_ok_and(|bytes| bytes == 0) {
            return Err(damaged("the file is empty"));
        }
        // After a crash, redb trusts the length of the file, and panics if the record of free pages contradicts it.
        catch_unwind(AssertUnwindSafe(|| Database::open(file, path.clone(), settings)?.latest()))
            .unwrap_or_else(|_| Err(damaged("the file's length does not match its contents")))
    }

    pub(crate) fn len(&self) -> Result<u64> {
        self.table.len().map_err(|error| self.database.file.explain("reading", error))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let found = self.table.get(key).map_err(|error| self.database.file.explain("reading", error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(value.value())))
    }

    pub(crate) fn pairs(&self, range: KeyRange<'_>) -> Result<impl DoubleEndedIterator<Item = Result<Pair>> + use<'_>> {
        let failed = |error: redb::StorageError| self.database.file.explain("reading", error);
        let pairs = self.table.range((range.start, range.end)).map_err(failed)?;
        Ok(pairs.map(move |pair| {
            let (key, value) = pair.map_err(failed)?;
            Ok((Bytes::copy_from_slice(key.value()), Bytes::copy_from_slice(value.value())))
        }))
    }

    /// Adds pairs that are in ascending order and follow all existing keys.
    pub(crate) fn append(&self, sorted: &[Pair]) -> Result<Self> {
        self.database.commit(|table| append(table, sorted))
    }

    /// Commits changes that are in ascending key order.
    pub(crate) fn apply(&self, changes: &[Change]) -> Result<Self> {
        self.database.commit(|table| {
            let (mut rest, mut new_keys) = (changes, 0);
            while let Some((key, value)) = rest.split_off_first() {
                let is_new = match value {
                    Some(value) => table.insert(&key[..], &value[..])?.is_none(),
                    None => table.remove(&key[..]).map(|_| false)?,
                };
                new_keys = if is_new { new_keys + 1 } else { 0 };
                if new_keys == RUN_MIN {
                    (rest, new_keys) = (&rest[insert_run(table, key, rest)?..], 0);
                }
            }
            Ok(())
        })
    }

    pub(crate) fn delete(&self, range: KeyRange<'_>) -> Result<Self> {
        self.database.commit(|table| Ok(table.retain_in((range.start, range.end), |_, _| false)?))
    }

    /// Writes adjacent pairs of this tree again, into full leaves.
    pub(crate) fn repack(&self, sorted: &[Pair]) -> Result<Self> {
        self.database.commit(|table| {
            let Some(((first, _), (last, _))) = sorted.first().zip(sorted.last()) else { return Ok(()) };
            table.retain_in((Bound::Included(&first[..]), Bound::Included(&last[..])), |_, _| false)?;
            let mut gap = table.upper_bound_mut(Bound::Included(&first[..]))?;
            for (key, value) in sorted {
                gap.insert_before(&key[..], &value[..])?;
            }
            Ok(gap.close()?)
        })
    }

    /// Whether no other tree of this database exists. An older one keeps the pages that have been dropped since.
    pub(crate) fn is_alone(&self) -> bool {
        Arc::strong_count(&self.database) == 1
    }

    pub(crate) fn pages(&self) -> &Pages {
        &self.database.file.pages
    }

    /// See [`WatchedPages::check_reopen`].
    pub(crate) fn check_reopen(&self) -> Result<()> {
        self.database.file.check_reopen()
    }

    /// Ends all writes to the file, including those that redb makes when it closes. Reads keep working.
    pub(crate) fn retire(&self) {
        self.pages().status.is_retired.store(true, Ordering::Relaxed);
    }
}

/// Fills the leaves completely, and is faster than inserting each pair.
fn append(table: &mut Table<'_>, sorted: &[Pair]) -> Result<(), redb::Error> {
    let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    for (key, value) in sorted {
        end.insert_before(&key[..], &value[..])?;
    }
    Ok(end.close()?)
}

/// Like [`append`], for the leading puts that fall between `after` and the next stored key. Returns how many it has inserted.
fn insert_run(table: &mut Table<'_>, after: &[u8], sorted: &[Change]) -> Result<usize, redb::Error> {
    let mut gap = table.upper_bound_mut(Bound::Included(after))?;
    let end = gap.peek_next()?.map_or(sorted.len(), |(next, _)| sorted.partition_point(|(key, _)| key < next.value()));
    let mut inserted = 0;
    for (key, value) in sorted[..end].iter().map_while(|(key, value)| Some((key, value.as_ref()?))) {
        gap.insert_before(&key[..], &value[..])?;
        inserted += 1;
    }
    gap.close()?;
    Ok(inserted)
}

impl Database {
    fn open(file: Arc<dyn StorageBackend>, path: PathBuf, settings: Settings) -> Result<Arc<Self>> {
        let status = Arc::new(Status { path, ..Status::default() });
        let file = WatchedPages::new(Pages { file, status });
        let opened = redb::Builder::new().set_cache_size(settings.cache_bytes).create_with_backend(file.clone());
        let redb = opened.map_err(|error| file.explain("opening", error))?;
        Ok(Arc::new(Self { redb, file, settings }))
    }

    fn latest(self: &Arc<Self>) -> Result<Tree> {
        let read = || -> Result<_, redb::Error> { Ok(self.redb.begin_read()?.open_table(TABLE)?) };
        let table = read().map_err(|error| self.file.explain("reading", error))?;
        Ok(Tree { table, database: Arc::clone(self) })
    }

    fn commit(self: &Arc<Self>, change: impl FnOnce(&mut Table<'_>) -> Result<(), redb::Error>) -> Result<Tree> {
        let write = || -> Result<(), redb::Error> {
            let mut transaction = self.redb.begin_write()?;
            // With one phase, a corrupt commit could not be distinguished from a torn one, and would be rolled back silently.
            transaction.set_two_phase_commit(true);
            transaction.set_quick_repair(self.settings.recovers_quickly);
            change(&mut transaction.open_table(TABLE)?)?;
            Ok(transaction.commit()?)
        };
        write().map_err(|error| self.file.explain("writing to", error))?;
        self.latest()
    }
}

#[cfg(test)]
mod tests;
