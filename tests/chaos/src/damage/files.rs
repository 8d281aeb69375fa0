//! Damages the files of a data directory.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use fastrand::Rng;

/// XORing these bytes into a message, at any offset, preserves its CRC-32: they are the generator polynomial.
const CRC_POLYNOMIAL: [u8; 5] = [0x41, 0x06, 0x71, 0xdb, 0x01];
const SECTOR_LEN: usize = 512;
/// The byte with which [`ruin`] fills files.
const RUINED: u8 = 0xa5;

/// The purpose of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Log entries.
    Log,
    /// The term, the vote and the bounds of the log.
    HardState,
    /// The key-value data.
    State,
    Snapshot,
    /// The names of the engine and the state machine, and the record of repairs.
    Label,
}

impl Role {
    /// `None` for the damaged files that a node has set aside.
    fn of(file: &Path) -> Option<Self> {
        let parts: Vec<&str> = file.iter().filter_map(|part| part.to_str()).collect();
        match parts[..] {
            [_] => Some(Self::Label),
            ["log", "hard_state" | "log_state"] => Some(Self::HardState),
            ["log", ..] => Some(Self::Log),
            ["kv", ..] => Some(Self::State),
            ["snapshots", ..] => Some(Self::Snapshot),
            _ => None,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Log => "log",
            Self::HardState => "hard state",
            Self::State => "state",
            Self::Snapshot => "snapshot",
            Self::Label => "label",
        })
    }
}

/// Bytes that [`corrupt`] has changed.
pub(crate) struct Corruption {
    pub(crate) role: Role,
    /// What was done, to which file, and where.
    pub(crate) text: String,
}

/// Flips a bit, or overwrites a sector with zeros or noise, in a random file of this role or of any. `None` if there is no such file.
///
/// Preallocated files consist mostly of zeros, so three of four offsets are chosen among the other bytes.
pub(crate) fn corrupt(data: &Path, role: Option<Role>, rng: &mut Rng) -> io::Result<Option<Corruption>> {
    let mut candidates = files_in_use(data)?;
    candidates.retain(|(found, _)| role.is_none_or(|role| role == *found));
    let Some((role, file)) = rng.choice(candidates) else { return Ok(None) };
    let mut bytes = fs::read(data.join(&file))?;
    let used = bytes.iter().enumerate().filter(|(_, byte)| **byte != 0).map(|(offset, _)| offset);
    let among_used = rng.choice(used.collect::<Vec<_>>()).filter(|_| rng.u8(..4) > 0);
    let offset = among_used.unwrap_or_else(|| rng.usize(..bytes.len()));
    let start = offset / SECTOR_LEN * SECTOR_LEN;
    let sector = start..bytes.len().min(start + SECTOR_LEN);
    // Replacing a whole sector of the last batch can leave the very bytes of a torn write, which is the same as a disk that ignores fsync.
    let is_in_tail = is_in_unconfirmed_tail(data, &file, start as u64);
    let how = match rng.u8(..6) {
        0 if bytes[offset] != 0 && !is_in_tail => {
            bytes[sector.clone()].fill(0);
            "a zeroed sector"
        }
        1 if !is_in_tail => {
            rng.fill(&mut bytes[sector.clone()]);
            "a sector of noise"
        }
        _ => {
            bytes[offset] ^= 1 << rng.u8(..8);
            "a flipped bit"
        }
    };
    overwrite(&data.join(&file), start, &bytes[sector])?;
    let tail = if is_in_tail { " (the unconfirmed tail)" } else { "" };
    let text = format!("{how} at byte {offset} of {}{tail}", file.display());
    Ok(Some(Corruption { role, text }))
}

/// False while a node holds the lock of the log, and for the logs of other engines.
fn is_in_unconfirmed_tail(data: &Path, file: &Path, offset: u64) -> bool {
    let Ok(log) = d_engine::file::inspect(data.join("log")) else { return false };
    let segment = log.segments.iter().find(|segment| segment.path == data.join(file));
    let tail = segment.and_then(|segment| segment.synced.zip(segment.end));
    tail.is_some_and(|(synced, end)| (synced..end).contains(&offset))
}

/// Changes every stored copy of `value` so that its CRC-32 stays valid, as after a memory error. False if no file holds it.
pub(crate) fn alter(data: &Path, value: &[u8]) -> io::Result<bool> {
    let altered: Vec<u8> = value.iter().zip(CRC_POLYNOMIAL).map(|(byte, mask)| byte ^ mask).collect();
    let mut is_found = false;
    for (_, file) in files_in_use(data)? {
        let bytes = fs::read(data.join(&file))?;
        for (offset, _) in bytes.windows(value.len()).enumerate().filter(|(_, found)| *found == value) {
            overwrite(&data.join(&file), offset, &altered)?;
            is_found = true;
        }
    }
    Ok(is_found)
}

/// Flips a bit in the last copy of `value` in each file of this role. False if no such file holds it.
pub(crate) fn flip(data: &Path, role: Role, value: &[u8]) -> io::Result<bool> {
    let mut is_found = false;
    for (_, file) in files_in_use(data)?.into_iter().filter(|(found, _)| *found == role) {
        let bytes = fs::read(data.join(&file))?;
        if let Some(offset) = bytes.windows(value.len()).rposition(|found| found == value) {
            overwrite(&data.join(&file), offset, &[bytes[offset] ^ 1])?;
            is_found = true;
        }
    }
    Ok(is_found)
}

/// Whether the key-value store holds `value`, or one that was set aside does.
pub(crate) fn is_in_any_store(data: &Path, value: &[u8]) -> io::Result<bool> {
    for file in files(data, Path::new(""))?.iter().filter(|file| file.iter().any(|part| part == "kv")) {
        if fs::read(data.join(file))?.windows(value.len()).any(|found| found == value) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Overwrites the whole log and hard state.
pub(crate) fn ruin(data: &Path) -> io::Result<()> {
    for (role, file) in files_in_use(data)? {
        if matches!(role, Role::Log | Role::HardState) {
            let file = data.join(file);
            overwrite(&file, 0, &vec![RUINED; fs::read(&file)?.len()])?;
        }
    }
    Ok(())
}

/// The number of files that [`ruin`] has overwritten, including those that were set aside since.
pub(crate) fn ruined(data: &Path) -> io::Result<usize> {
    let is_ruined =
        |file: &PathBuf| fs::read(data.join(file)).is_ok_and(|bytes| bytes.ends_with(&[RUINED; SECTOR_LEN]));
    Ok(files(data, Path::new(""))?.into_iter().filter(is_ruined).count())
}

fn overwrite(file: &Path, offset: usize, bytes: &[u8]) -> io::Result<()> {
    File::options().write(true).open(file)?.write_all_at(bytes, offset as u64)
}

fn files_in_use(data: &Path) -> io::Result<Vec<(Role, PathBuf)>> {
    Ok(files(data, Path::new(""))?.into_iter().filter_map(|file| Some((Role::of(&file)?, file))).collect())
}

/// The files below `data/folder` that are not empty, relative to `data` and sorted.
fn files(data: &Path, folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(data.join(folder))? {
        let entry = entry?;
        let (path, metadata) = (folder.join(entry.file_name()), entry.metadata()?);
        if metadata.is_dir() {
            found.extend(files(data, &path)?);
        } else if metadata.len() > 0 {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use d_engine::file::FileStorageEngine;
    use d_engine_core::{Entry, EntryKind, LogStore as _, StorageEngine as _};

    use super::*;

    #[test]
    fn every_corruption_changes_one_file_that_is_in_use() {
        let data = tempfile::tempdir().unwrap();
        let names = ["ENGINE", "log/hard_state", "log/wal/1.wal", "kv/store", "snapshots/1/a", "damaged/1/log/store"];
        let original = [vec![7; 100], vec![0; 2000]].concat();
        let mut hit = std::collections::BTreeSet::new();
        for seed in 0..100 {
            for path in names.map(|name| data.path().join(name)) {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, &original).unwrap();
            }
            let corruption = corrupt(data.path(), None, &mut Rng::with_seed(seed)).unwrap().unwrap();
            let is_changed = |name: &&&str| fs::read(data.path().join(name)).unwrap() != original;
            let changed: Vec<_> = names.iter().filter(is_changed).collect();
            assert!(matches!(changed[..], [name] if corruption.text.ends_with(name)), "seed {seed}: {changed:?}");
            hit.insert(corruption.role.to_string());
        }
        assert_eq!(hit.len(), 5, "{hit:?}");
    }

    #[tokio::test]
    async fn only_the_last_batch_of_a_log_that_was_not_closed_is_unconfirmed() {
        let (closed, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let segment = Path::new("log/wal/0000000000000001.wal");
        let engine = FileStorageEngine::open(closed.path().join("log")).unwrap();
        let entry = |index| vec![Entry::new(index, 1, EntryKind::Command, [7; 100])];
        engine.log_store().persist_entries(entry(1)).await.unwrap();
        let state_before_the_flush = fs::read(closed.path().join("log/log_state")).unwrap();
        engine.log_store().flush().await.unwrap();
        engine.log_store().persist_entries(entry(2)).await.unwrap();
        drop(engine);
        fs::create_dir_all(crashed.path().join("log/wal")).unwrap();
        fs::copy(closed.path().join(segment), crashed.path().join(segment)).unwrap();
        fs::write(crashed.path().join("log/log_state"), state_before_the_flush).unwrap();

        // The segment header, the two batches and unused space each start a page.
        let pages = |data: &Path| [0, 1, 2, 3].map(|page| is_in_unconfirmed_tail(data, segment, page * 4096));
        assert_eq!(pages(crashed.path()), [false, false, true, false]);
        assert_eq!(pages(closed.path()), [false; 4]);
    }
}
