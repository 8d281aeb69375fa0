//! Checkpoints of the data: hard links to the table files, which never change, and a copy of the manifest.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Mutex;

use d_engine_core::directory::{FORMAT, OpenDirectory, parent_of};
use d_engine_core::{Checkpoints, Error, KvStore as _, KvView, Result};
use rocksdb::DB;
use rocksdb::checkpoint::Checkpoint;

use super::{RocksKvStore, View};
use crate::directory::sync_dir;
use crate::error::{Failures, name_error, unchanged};

impl Checkpoints for RocksKvStore {
    fn save(&self, dir: &Path) -> Result<()> {
        let doing = format!("saving a checkpoint in {}", dir.display());
        // Without hard links, RocksDB would silently copy all the data.
        match fs::hard_link(self.directory.path().join(FORMAT), dir).and_then(|()| fs::remove_file(dir)) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::CrossesDevices | ErrorKind::Unsupported | ErrorKind::PermissionDenied
                ) =>
            {
                return Err(Error::unsupported(format!("{doing} requires hard links to the data: {error}")));
            }
            linked => linked.map_err(|error| Error::refused(&doing, error))?,
        }
        self.flush()?;
        self.directory.label_for_checkpoints()?;
        let generation = self.current();
        let saved = Checkpoint::new(generation.db()).and_then(|checkpoint| checkpoint.create_checkpoint(dir));
        saved.map_err(|error| unchanged(name_error(&doing, &error)))?;
        sync_dir(parent_of(dir))
    }

    fn read(&self, dir: &Path, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<()> {
        self.directory.label_for_checkpoints()?;
        let failures = Failures::of(&OpenDirectory::at(dir));
        let db = failures.read("opening the checkpoint", DB::open_for_read_only(&self.options.0, dir, false))?;
        f(&View::of(&db, &Mutex::default(), &failures))
    }
}
