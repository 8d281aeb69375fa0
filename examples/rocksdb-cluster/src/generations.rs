//! Replaces the whole database atomically.
//!
//! Each generation of the database is a numbered directory, and the highest number is the current one. A new generation is prepared
//! in `incoming`, and takes effect when it is renamed.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use d_engine::state_machine::{Error, LogId, Result};
use d_engine::storage::directory::{FileLock, create_durably, sync_dir};

use crate::database::{Database, Progress};

pub(crate) type Generation = (Arc<Database>, Progress);

pub(crate) struct Generations {
    dir: PathBuf,
    incoming: PathBuf,
    /// Why a generation that took effect could not be opened.
    failure: OnceLock<String>,
    _lock: FileLock,
}

impl Generations {
    pub(crate) fn lock(dir: &Path) -> Result<Self> {
        create_durably(dir)?;
        Ok(Self {
            dir: dir.into(),
            incoming: dir.join("incoming"),
            failure: OnceLock::new(),
            _lock: FileLock::of_directory(dir)?,
        })
    }

    /// Opens the current generation, and removes what a crash has left of others.
    pub(crate) fn open_latest(&self) -> Result<Generation> {
        let mut numbers = self.numbers()?;
        let Some(latest) = numbers.pop() else { return self.create_empty() };
        self.remove_incoming()?;
        let generation = self.open(latest)?;
        numbers.into_iter().try_for_each(|older| fs::remove_dir_all(self.path(older)))?;
        Ok(generation)
    }

    pub(crate) fn create_empty(&self) -> Result<Generation> {
        self.remove_incoming()?;
        Database::create(&self.incoming)?;
        self.commit()
    }

    /// Makes the next generation from a checkpoint, which must be the state at `expected`.
    pub(crate) fn install(&self, checkpoint: &Path, expected: LogId) -> Result<Generation> {
        self.remove_incoming()?;
        fs::create_dir(&self.incoming)?;
        for file in fs::read_dir(checkpoint)? {
            let file = file?;
            link_or_copy(&file.path(), &self.incoming.join(file.file_name()))?;
        }
        let found = Database::open(&self.incoming)?.progress()?.applied;
        if found != expected {
            return Err(Error::corrupt(format!("{} is at entry {found}, not {expected}", checkpoint.display())));
        }
        self.commit()
    }

    /// Fails if the next start would discard the generation that is still in use.
    pub(crate) fn check(&self) -> Result<()> {
        self.failure.get().map_or(Ok(()), |why| Err(Error::Poisoned { why: why.clone() }))
    }

    fn commit(&self) -> Result<Generation> {
        let next = self.numbers()?.last().map_or(1, |latest| latest + 1);
        sync_dir(&self.incoming)?;
        fs::rename(&self.incoming, self.path(next))?;
        self.open(next).inspect_err(|error| drop(self.failure.set(error.to_string())))
    }

    fn open(&self, number: u64) -> Result<Generation> {
        // The rename must be durable before anything relies on it.
        sync_dir(&self.dir)?;
        let database = Database::open(&self.path(number))?;
        let progress = database.progress()?;
        Ok((Arc::new(database), progress))
    }

    fn remove_incoming(&self) -> Result<()> {
        if self.incoming.try_exists()? {
            fs::remove_dir_all(&self.incoming)?;
        }
        Ok(())
    }

    fn numbers(&self) -> Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            numbers.extend(entry?.file_name().to_string_lossy().parse::<u64>());
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(number.to_string())
    }
}

/// Shares a table file, which RocksDB never changes, unless it is on another volume. Copies any other file.
fn link_or_copy(from: &Path, to: &Path) -> std::io::Result<()> {
    if from.extension() == Some("sst".as_ref()) && fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    let mut copy = File::create_new(to)?;
    std::io::copy(&mut File::open(from)?, &mut copy)?;
    copy.sync_all()
}
