//! Opens the Raft log: in files, unless version 0.3.1 has created it in redb.
//!
//! A log in files has a placeholder named `store`. Without it, that version would create an empty log, and forget the node's vote.

use std::io::{Read as _, Write as _};
use std::path::Path;

use d_engine_core::{Backend as _, BackendOptions, KvStorageEngine, Result};
use d_engine_file::Files;

use crate::directory::Directory;
use crate::pages::placeholder;
use crate::tree::Settings;
use crate::{RedbKvStore, cache_bytes};

/// The node keeps the end of the log in memory, so a log in redb needs little cache.
const CACHE_BYTES_MAX: usize = 16 << 20;

pub(crate) fn open(dir: &Path, options: &BackendOptions) -> Result<KvStorageEngine<RedbKvStore>> {
    if claim_for_files(&Directory::open(dir)?)? {
        return Ok(KvStorageEngine::delegating_to(&Files::open_log(dir, options)?));
    }
    // The log commits for every batch, and the node reads all of it at startup anyway.
    let settings = Settings { cache_bytes: (cache_bytes(options) / 8).min(CACHE_BYTES_MAX), recovers_quickly: false };
    KvStorageEngine::new(RedbKvStore::open_with(dir, settings)?)
}

/// Makes sure that the directory has a durable placeholder. Returns false, and changes nothing, if its log is in redb.
fn claim_for_files(directory: &Directory) -> Result<bool> {
    let placeholder = placeholder();
    if let Some(file) = directory.store()? {
        let mut found = Vec::new();
        file.take(placeholder.len() as u64 + 1)
            .read_to_end(&mut found)
            .map_err(directory.failed("reading the store"))?;
        if found == placeholder {
            return directory.sync().map(|()| true);
        }
        // A damaged placeholder is written again. Every database is longer than it.
        if found.len() > placeholder.len() || directory.is_used()? || !directory.locate("wal")?.is_dir() {
            return Ok(false);
        }
    }
    let mut file = directory.create_replacement()?;
    file.write_all(&placeholder).and_then(|()| file.sync_all()).map_err(directory.failed("writing a file"))?;
    directory.install_replacement()?;
    directory.sync().map(|()| true)
}
