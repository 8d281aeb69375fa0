//! The format of a local snapshot, which never leaves its node.
//!
//! Its files, mostly hard links, are in the subdirectory [`DIRECTORY`]. The snapshot file only lists them: after [`HEADER`], each has a
//! line `LENGTH CHECKSUM NAME`. A file that is shared with the store has `-` as its checksum, because reading it would take too long.
//! A snapshot that records only a position has an empty list.

use std::fs::{self, Metadata};
use std::io::{self, Write as _};
use std::path::Path;

use super::ChecksumWriter;
use super::manifest::Manifest;
use crate::directory::{create_file, sync_dir};
use crate::{Error, Result, SnapshotChecksum};

/// The subdirectory with the listed files.
pub const DIRECTORY: &str = "local-checkpoint";
/// The first line of the list.
pub const HEADER: &str = "d-engine checkpoint 1\n";
const SNAPSHOT_FILE: &str = "snapshot.bin";
const SHARED: &str = "-";

/// Returns whether the snapshot in `dir` is a local one.
pub fn is_in(dir: &Path) -> bool {
    let mut start = [0; HEADER.len()];
    let read = fs::File::open(dir.join(SNAPSHOT_FILE)).and_then(|mut file| io::Read::read_exact(&mut file, &mut start));
    read.is_ok() && start == HEADER.as_bytes()
}

/// The disk space of a checkpoint.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sizes {
    /// The size of all of its files.
    pub total: u64,
    /// The size of the files that the store has dropped since.
    pub obsolete: u64,
}

/// Lists the files in the [`DIRECTORY`] of `dir` durably, and returns the checksum of the list.
pub fn write_list(dir: &Path) -> Result<SnapshotChecksum> {
    let files = dir.join(DIRECTORY);
    let manifest = Manifest::of_directory(&files)?;
    let write = || -> io::Result<SnapshotChecksum> {
        let mut list = HEADER.to_owned();
        for (name, len) in manifest.files() {
            let path = files.join(name);
            let sum = if is_shared(&fs::metadata(&path)?) { SHARED.to_owned() } else { checksum(&path)?.to_string() };
            list += &format!("{len} {sum} {name}\n");
        }
        let mut file = create_file(&dir.join(SNAPSHOT_FILE))?;
        file.write_all(list.as_bytes())?;
        file.sync_all().and_then(|()| sync_dir(dir))?;
        Ok(SnapshotChecksum::of(list.as_bytes()))
    };
    write().map_err(|error| Error::io(format!("listing the checkpoint {}", files.display()), error))
}

/// Checks the files of the checkpoint in `dir` against its list. The store's own checksums cover the contents of the shared files.
///
/// # Errors
/// Returns `Corrupt` if a file is missing or differs.
pub fn verify(dir: &Path) -> Result<Sizes> {
    walk(dir, |path, sum| Ok(sum == checksum(path)?.to_string()))
}

/// Like [`verify`], but reads none of the files.
pub fn measure(dir: &Path) -> Result<Sizes> {
    walk(dir, |_, _| Ok(true))
}

fn walk(dir: &Path, has_checksum: impl Fn(&Path, &str) -> io::Result<bool>) -> Result<Sizes> {
    let mut sizes = Sizes::default();
    let path = dir.join(SNAPSHOT_FILE);
    for line in fs::read_to_string(&path).map_err(unreadable(&path))?.lines().skip(1) {
        let [len, sum, name] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { return Err(differs(&path)) };
        let path = dir.join(DIRECTORY).join(name);
        let file = fs::metadata(&path).map_err(unreadable(&path))?;
        if len != file.len().to_string() || sum != SHARED && !has_checksum(&path, sum).map_err(unreadable(&path))? {
            return Err(differs(&path));
        }
        sizes.total += file.len();
        sizes.obsolete += if sum == SHARED && !is_shared(&file) { file.len() } else { 0 };
    }
    Ok(sizes)
}

/// Returns the SHA-256 of a file.
pub fn checksum(path: &Path) -> io::Result<SnapshotChecksum> {
    let mut sum = ChecksumWriter::new(io::sink());
    io::copy(&mut fs::File::open(path)?, &mut sum)?;
    Ok(sum.finish().1)
}

#[cfg(unix)]
fn is_shared(file: &Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(file) > 1
}

#[cfg(not(unix))]
fn is_shared(_: &Metadata) -> bool {
    true
}

/// Converts the error of a read. A missing file is `Corrupt`.
pub fn unreadable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| match error.kind() {
        io::ErrorKind::NotFound => Error::corrupt(format!("{} is missing", path.display())),
        _ => Error::refused(format!("reading {}", path.display()), error),
    }
}

/// The error for a file that differs from its list.
pub fn differs(path: &Path) -> Error {
    Error::corrupt(format!("{}: the file does not match its checkpoint", path.display()))
}
