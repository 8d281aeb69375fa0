//! The key-value store.

use std::path::Path;
use std::sync::{Mutex, RwLock};

use d_engine_core::directory::{FileLock, create_durably};
use d_engine_core::sync::{lock, read_lock, write_lock};
use d_engine_core::{
    BackendOptions, Bytes, Direction, Error, KeyRange, KvStore, KvView, Result, Scrubber, WriteBatch, WriteOp,
};

use crate::database::Database;
use crate::prefix::{Prefix, random};
use crate::view::{Generation, PAGE_BYTES, Pair, View};

/// Holds the number of the current generation, under the empty key.
const CURRENT: Generation = Generation(0);
/// Its keys are the numbers of the generations that are incomplete or replaced.
const UNUSED: Generation = Generation(1);
const FIRST: Generation = Generation(2);

/// A [`KvStore`] in a bucket. Writes are buffered in memory, and uploaded by a flush or when the buffer is full.
pub struct BucketStore {
    database: Database,
    generation: RwLock<Generation>,
    /// Held while an unused generation is filled or deleted.
    replacing: Mutex<()>,
    _lock: FileLock,
}

impl BucketStore {
    /// Opens the store that `dir` names, or creates one. Unless it is opened read-only, any other handle can no longer commit.
    ///
    /// # Errors
    /// Returns `Locked` if `dir` is open, `Invalid` if the bucket lacks the store, and [`Error::unavailable`] if it is unreachable.
    pub fn open(dir: &Path, options: &BackendOptions) -> Result<Self> {
        create_durably(dir)?;
        let _lock = FileLock::of_directory(dir)?;
        let database = match Prefix::load(dir)? {
            Some(prefix) => Database::open(prefix, options)?,
            None if options.is_read_only => return Err(Error::invalid(format!("{} names no store", dir.display()))),
            None => {
                // The store is created first, so that a missing store is always an error.
                let prefix = Prefix::new()?;
                let database = Database::create(prefix, options)?;
                prefix.save(dir)?;
                database
            }
        };
        let generation = View::new(&database, CURRENT)?.get(b"")?.map_or(Ok(FIRST), |number| decode(&number))?;
        Ok(Self { database, generation: RwLock::new(generation), replacing: Mutex::new(()), _lock })
    }

    fn view(&self) -> Result<View<'_>> {
        // The lock keeps the generation from being deleted before the view exists.
        let generation = read_lock(&self.generation);
        View::new(&self.database, *generation)
    }

    fn fill(&self, generation: Generation, pairs: &mut dyn Iterator<Item = Result<Pair>>) -> Result<()> {
        let mut batch = slatedb::WriteBatch::new();
        batch.put(UNUSED.key(&generation.0.to_be_bytes()), b"");
        let mut size = 0;
        for pair in pairs {
            let (key, value) = pair?;
            size += key.len() + value.len();
            batch.put_bytes(generation.key(&key), value);
            if size >= PAGE_BYTES {
                self.database.write(std::mem::take(&mut batch))?;
                size = 0;
            }
        }
        self.database.write(batch)?;
        self.database.flush()
    }

    fn switch_to(&self, new: Generation) -> Result<()> {
        let mut current = write_lock(&self.generation);
        let mut batch = slatedb::WriteBatch::new();
        batch.put(CURRENT.key(b""), new.0.to_be_bytes());
        batch.delete(UNUSED.key(&new.0.to_be_bytes()));
        batch.put(UNUSED.key(&current.0.to_be_bytes()), b"");
        self.database.write_with_known_outcome(batch)?;
        *current = new;
        Ok(())
    }

    /// SlateDB cannot delete a range, so this reads the keys. Later compactions free the space.
    fn delete_unused(&self, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        for unused in View::new(&self.database, UNUSED)?.scan(KeyRange::ALL, usize::MAX, Direction::Forward)? {
            let generation = decode(&unused.0)?;
            for page in View::new(&self.database, generation)?.pages() {
                if is_cancelled() {
                    return Ok(());
                }
                self.delete(generation, &page?)?;
            }
            self.delete(UNUSED, &[unused])?;
        }
        Ok(())
    }

    fn delete(&self, generation: Generation, pairs: &[Pair]) -> Result<()> {
        let mut batch = slatedb::WriteBatch::new();
        pairs.iter().for_each(|(key, _)| batch.delete(generation.key(key)));
        self.database.write(batch)
    }
}

impl KvStore for BucketStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.view()?.get(key)
    }

    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        self.view()?.get_many(keys)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<Pair>> {
        self.view()?.scan(range, limit, direction)
    }

    fn scan_within(&self, range: KeyRange<'_>, limit: usize, bytes: usize, direction: Direction) -> Result<Vec<Pair>> {
        self.view()?.scan_within(range, limit, bytes, direction)
    }

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        f(&self.view()?).map(|()| true)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        let generation = read_lock(&self.generation);
        let mut prefixed = slatedb::WriteBatch::new();
        for op in batch.ops {
            match op {
                WriteOp::Put(key, value) => prefixed.put_bytes(generation.key(&key), value),
                WriteOp::Delete(key) => prefixed.delete(generation.key(&key)),
            }
        }
        self.database.write(prefixed)
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<Pair>>) -> Result<()> {
        let _replacing = lock(&self.replacing);
        let new = Generation(FIRST.0 + 1 + random()? / 2);
        self.fill(new, sorted)?;
        self.switch_to(new)?;
        self.database.flush()?;
        if let Err(error) = self.delete_unused(&|| false) {
            tracing::warn!("the replaced data will be deleted after the next start: {error}");
        }
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        self.database.flush()
    }

    fn reclaim_space(&self, _: u64, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        let _replacing = lock(&self.replacing);
        self.delete_unused(is_cancelled)
    }

    /// The default would start a new scan for each page, which takes more requests.
    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        for page in self.view()?.pages() {
            scrubber.pace(page?.iter().map(|(key, value)| key.len() + value.len()).sum())?;
        }
        Ok(())
    }

    fn has_durable_state(&self) -> bool {
        true
    }
}

fn decode(number: &[u8]) -> Result<Generation> {
    let bytes = number.try_into().map_err(|_| Error::corrupt("the number of a generation of keys"))?;
    Ok(Generation(u64::from_be_bytes(bytes)))
}
