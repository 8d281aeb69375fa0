//! Which storage engine a data directory was made with.
//!
//! A file `ENGINE` names it, unless it is files: directories of versions before there was a choice have no such file.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use d_engine_core::{Error, Result};

use crate::config::Engine;
use crate::util::fs::{io_error, make_dir_all, private, sync_dir};

const ENGINE: &str = "ENGINE";
/// Directories in `log` that tell engines apart where a program has opened the stores by itself.
const LOGS: &[(&str, Engine)] = &[("rocksdb", Engine::Rocksdb), ("sled", Engine::Sled), ("wal", Engine::File)];

/// Returns the storage engine that a data directory was created with, or `None` if the directory has never been used.
///
/// This does not modify the directory.
///
/// # Errors
/// Fails if the directory cannot be read, or if a newer version created it with an engine that this version does not support.
pub fn engine_of(dir: &Path) -> Result<Option<Engine>> {
    let path = dir.join(ENGINE);
    match fs::read_to_string(&path) {
        Ok(name) => name.parse().map(Some).map_err(|_| {
            Error::unsupported(format!("{} specifies an unknown storage engine \"{}\"", path.display(), name.trim()))
        }),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            let log = dir.join("log");
            Ok(LOGS.iter().find(|(name, _)| log.join(name).is_dir()).map(|(_, engine)| *engine))
        }
        Err(error) => Err(io_error("reading", &path)(error)),
    }
}

/// Notes durably what a new directory is made with, before anything is stored in it.
pub(super) fn label(dir: &Path, engine: Engine) -> Result<()> {
    let path = dir.join(ENGINE);
    if matches!(engine, Engine::File | Engine::Mem) || path.exists() {
        return Ok(());
    }
    make_dir_all(dir)?;
    let made = private().write(true).create(true).truncate(true).open(&path);
    made.and_then(|mut file| file.write_all(format!("{engine}\n").as_bytes()).and_then(|()| file.sync_all()))
        .map_err(io_error("writing", &path))?;
    sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_knows_its_engine() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("n1");
        assert_eq!(engine_of(&data).unwrap(), None);
        label(&data, Engine::File).unwrap();
        assert!(!data.exists(), "files are what is there without a label");
        label(&data, Engine::Rocksdb).unwrap();
        assert_eq!(engine_of(&data).unwrap(), Some(Engine::Rocksdb));
        fs::write(data.join(ENGINE), "paper\n").unwrap();
        assert!(engine_of(&data).unwrap_err().to_string().contains("storage engine \"paper\""));
    }

    #[test]
    fn a_log_without_a_label_tells_its_engine() {
        for (name, engine) in LOGS {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir_all(dir.path().join("log").join(name)).unwrap();
            assert_eq!(engine_of(dir.path()).unwrap(), Some(*engine));
        }
    }
}
