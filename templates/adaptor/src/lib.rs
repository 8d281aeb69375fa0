//! Storage for d-engine: an in-memory ordered map, which each flush writes in full to one file.
//!
//! It obeys every storage law, but slows down as it grows. Replace it with your database.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, ErrorKind, Write};
use std::path::Path;
use std::sync::Mutex;

#[cfg(feature = "d-engine")]
pub use d_engine;
use d_engine_core::directory::{FileLock, OpenDirectory, create_durably};
use d_engine_core::snapshot::{SnapshotHeader, SnapshotReader, SnapshotWriter};
use d_engine_core::{Backend, BackendOption, BackendOptions, KvStorageEngine, KvStore};
use d_engine_core::{Bytes, Direction, Error, KeyRange, Result, WriteBatch, WriteOp};
use d_engine_core::{StoreLocation, StoreMetric};
#[cfg(feature = "tokio")]
pub use tokio;

#[cfg(test)]
d_engine_test_suite::backend_tests!(MyBackend);

type Pair = (Bytes, Bytes);
type Map = BTreeMap<Bytes, Bytes>;

/// The backend, for the laws, `NodeBuilder::backend` and the command line.
pub struct MyBackend;

impl Backend for MyBackend {
    const NAME: &'static str = "my-store";
    const KEEPS_DATA_IN_MEMORY: bool = true; // remove this if your database reads from disk
    const OPTIONS: &'static [BackendOption] = &[BackendOption::new("metrics", "true or false")];

    type Log = KvStorageEngine<MyStore>;
    type Data = MyStore;

    fn open_log(dir: &Path, _: &BackendOptions) -> Result<Self::Log> {
        KvStorageEngine::new(MyStore::open(dir)?)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self::Data> {
        let mut store = MyStore::open(dir)?;
        store.has_metrics = options.parse("metrics")?.unwrap_or(true); // from storage.options
        Ok(store)
    }

    fn check_options(options: &BackendOptions) -> Result<()> {
        options.parse::<bool>("metrics").map(drop)
    }

    fn store_location() -> StoreLocation {
        StoreLocation::Directory // `Remote` if the data is on a server
    }
}

/// A key-value store in a directory. A node has one for its log and one for its data.
pub struct MyStore {
    dir: OpenDirectory, // a volume that is mounted over the path later receives no writes
    map: Mutex<Map>,
    has_metrics: bool,
    _lock: FileLock,
}

impl MyStore {
    /// Opens the store, which is made if needed.
    pub fn open(dir: &Path) -> Result<Self> {
        create_durably(dir)?;
        let lock = FileLock::of_directory(dir)?;
        let mut marker = lock.file();
        let is_new = marker.metadata()?.len() == 0;
        let map = match File::open(dir.join("map")) {
            Err(error) if is_new && error.kind() == ErrorKind::NotFound => Map::new(),
            file => SnapshotReader::new(file?)?.collect::<Result<_>>()?, // finds any damage
        };
        save(dir, &map)?; // what a store shows after opening is durable
        if is_new {
            marker.write_all(b"From now on, a missing map is damage.")?;
            marker.sync_all()?;
        }
        Ok(Self {
            dir: OpenDirectory::at(dir),
            map: Mutex::new(map),
            has_metrics: false,
            _lock: lock,
        })
    }
}

/// Replaces the file, or leaves the old one: a full disk, for one, has then changed nothing.
fn save(dir: &Path, map: &Map) -> Result<()> {
    let new = dir.join("new");
    write(&new, map).map_err(|error| match error {
        Error::Io { doing, source } => Error::refused(doing, source),
        error => error,
    })?;
    fs::rename(new, dir.join("map"))?;
    Ok(File::open(dir)?.sync_all()?)
}

/// Writes the map in the format of d-engine's snapshots, which has a version and checksums.
fn write(path: &Path, map: &Map) -> Result<()> {
    let file = BufWriter::new(File::create(path)?);
    let mut writer = SnapshotWriter::new(file, SnapshotHeader::default())?;
    map.iter().try_for_each(|(k, v)| writer.push(k, v))?;
    Ok(writer.finish()?.0.get_ref().sync_all()?)
}

impl KvStore for MyStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.map.lock().unwrap().get(key).cloned())
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, order: Direction) -> Result<Vec<Pair>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let map = self.map.lock().unwrap();
        let pairs = map.range::<[u8], _>((range.start, range.end));
        let pairs = pairs.map(|(key, value)| (key.clone(), value.clone()));
        Ok(match order {
            Direction::Forward => pairs.take(limit).collect(),
            Direction::Backward => pairs.rev().take(limit).collect(),
        })
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        let mut map = self.map.lock().unwrap();
        for op in batch.ops {
            match op {
                WriteOp::Put(key, value) => map.insert(key, value),
                WriteOp::Delete(key) => map.remove(&key),
            };
        }
        Ok(())
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<Pair>>) -> Result<()> {
        let new = sorted.collect::<Result<_>>()?;
        let mut map = self.map.lock().unwrap();
        self.dir.within(|dir| save(dir, &new)).map(|()| *map = new)
    }

    fn store_metrics(&self) -> Vec<StoreMetric> {
        let keys = self.map.lock().unwrap().len() as u64;
        let metric = StoreMetric::new("my_store_keys", "stored keys", keys);
        Vec::from_iter(self.has_metrics.then_some(metric))
    }

    fn flush(&self) -> Result<()> {
        self.dir.within(|dir| save(dir, &self.map.lock().unwrap()))
    }
}
