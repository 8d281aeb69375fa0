//! Records and reads which backend a data directory was created with.
//!
//! The file `ENGINE` contains the name. A directory of the `file` backend may lack it.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use d_engine_core::{Error, Result};

use crate::config::Engine;
pub(crate) use crate::file_names::ENGINE;
use crate::file_names::KV;
use crate::util::fs::{io_error, make_dir_all, private, replace, sync_dir, write_synced};

/// The subdirectories of `log` that identify the engine of a directory without a label.
const LOGS: &[(&str, Engine)] = &[("rocksdb", Engine::Rocksdb), ("sled", Engine::Sled), ("wal", Engine::File)];

/// Returns the storage engine that a data directory was created with, or `None` if the directory has never been used.
///
/// This does not modify the directory.
///
/// # Errors
/// Fails if the directory cannot be read, or if its engine is neither built in nor [registered](Engine::register).
pub fn engine_of(dir: &Path) -> Result<Option<Engine>> {
    name_of(dir)?.map(|name| name.parse().map_err(|_| unknown_engine(dir, &name))).transpose()
}

/// Returns the name of a directory's backend, from its label or else from the layout of its log.
pub(crate) fn name_of(dir: &Path) -> Result<Option<String>> {
    Ok(label_of(dir)?.or_else(|| by_layout(&dir.join("log")).map(|engine| engine.to_string())))
}

fn by_layout(log: &Path) -> Option<Engine> {
    match LOGS.iter().find(|(name, _)| log.join(name).is_dir())?.1 {
        // The sled and redb backends each add a marker to the file log.
        Engine::File if log.join("FORMAT").exists() => Some(Engine::Sled),
        Engine::File if log.join("store").exists() => Some(Engine::Other("redb")),
        // The RocksDB backend adds none, but has this file in its store.
        Engine::File if log.with_file_name(KV).join("GENERATION").exists() => Some(Engine::Rocksdb),
        engine => Some(engine),
    }
}

/// Returns the name in `ENGINE`. An empty file is left by a crash during the first start, and counts as missing.
pub(crate) fn label_of(dir: &Path) -> Result<Option<String>> {
    let path = dir.join(ENGINE);
    match fs::read_to_string(&path) {
        Ok(name) => Ok(Some(name.trim().to_owned()).filter(|name| !name.is_empty())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(io_error("reading", &path)(error)),
    }
}

pub(crate) fn unknown_engine(dir: &Path, name: &str) -> Error {
    Error::unsupported(format!(
        "{} specifies an unknown storage engine \"{name}\"; open the directory with a program that uses this backend",
        dir.join(ENGINE).display()
    ))
}

/// Durably records the backend of a new directory, before anything is stored in it.
pub(crate) fn label(dir: &Path, engine: &str) -> Result<()> {
    let path = dir.join(ENGINE);
    if label_of(dir)?.is_some() {
        return Ok(());
    }
    make_dir_all(dir)?;
    write_synced(private().write(true).create(true).truncate(true).open(&path), &path, format!("{engine}\n"))?;
    sync_dir(dir)
}

/// Replaces the label atomically and durably.
pub(crate) fn replace_label(dir: &Path, engine: &str) -> Result<()> {
    replace(&dir.join(ENGINE), &format!("{engine}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_knows_its_engine() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("n1");
        assert_eq!(engine_of(&data).unwrap(), None);
        make_dir_all(&data).unwrap();
        fs::write(data.join(ENGINE), "").unwrap();
        assert_eq!(engine_of(&data).unwrap(), None, "a crash has interrupted the first start");
        label(&data, "rocksdb").unwrap();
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
