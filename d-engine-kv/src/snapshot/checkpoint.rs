//! Local snapshots that consist of a store's [checkpoint](d_engine_core::Checkpoints).
//!
//! The checkpoint is in the subdirectory `DIRECTORY`. The snapshot file only lists its files: after `HEADER`, each has a line
//! `LENGTH CHECKSUM NAME`. A file that is shared with the store has `-` as its checksum, because reading it would take too long.

use std::fs::{self, Metadata};
use std::io::{self, Write as _};
use std::path::Path;

use d_engine_core::directory::{create_file, sync_dir};
use d_engine_core::snapshot::ChecksumWriter;
use d_engine_core::{Checkpoints, Direction, Error, KvStore, KvView, Result, SnapshotChecksum, SnapshotMetadata};

use crate::access::Access;
use crate::format::layout::{Bookkeeping, StoreRange};
use crate::snapshot::portable::SNAPSHOT_FILE;
use crate::store::scan::Scan;
use crate::store::stack::with_wrapped_view;
use crate::tables::Tables;

const DIRECTORY: &str = "local-checkpoint";
const HEADER: &str = "d-engine checkpoint 1\n";
const SHARED: &str = "-";

/// Returns whether the snapshot in `dir` is a checkpoint.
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

/// Checks the files of the checkpoint in `dir` against its list. The store's own checksums cover the contents of the shared files.
///
/// # Errors
/// Returns `Corrupt` if a file is missing or differs.
pub fn verify(dir: &Path) -> Result<Sizes> {
    let mut sizes = Sizes::default();
    let path = dir.join(SNAPSHOT_FILE);
    for line in fs::read_to_string(&path).map_err(unreadable(&path))?.lines().skip(1) {
        let [len, sum, name] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { return Err(differs(&path)) };
        let path = dir.join(DIRECTORY).join(name);
        let file = fs::metadata(&path).map_err(unreadable(&path))?;
        if len != file.len().to_string()
            || sum != SHARED && sum != checksum(&path).map_err(unreadable(&path))?.to_string()
        {
            return Err(differs(&path));
        }
        sizes.total += file.len();
        sizes.obsolete += if sum == SHARED && !is_shared(&file) { file.len() } else { 0 };
    }
    Ok(sizes)
}

/// Saves a checkpoint of `store`, to which nothing may write meanwhile, in the empty directory `dir`.
pub(crate) fn save(store: &dyn KvStore, dir: &Path) -> Result<SnapshotChecksum> {
    let (checkpoints, files) = (of(store)?, dir.join(DIRECTORY));
    store.flush()?;
    checkpoints.save(&files)?;
    let write_list = || -> io::Result<SnapshotChecksum> {
        let mut list = HEADER.to_owned();
        for entry in fs::read_dir(&files)? {
            let entry = entry?;
            let file = entry.metadata()?;
            let sum = if is_shared(&file) { SHARED.to_owned() } else { checksum(&entry.path())?.to_string() };
            list += &format!("{} {sum} {}\n", file.len(), entry.file_name().display());
        }
        let mut file = create_file(&dir.join(SNAPSHOT_FILE))?;
        file.write_all(list.as_bytes())?;
        file.sync_all().and_then(|()| sync_dir(dir))?;
        Ok(SnapshotChecksum::of(list.as_bytes()))
    };
    write_list().map_err(|error| Error::io(format!("listing the checkpoint {}", files.display()), error))
}

/// Replaces the contents of `store` with the checkpoint in `dir`. `before` is called before any key is readable.
pub(crate) fn install(
    metadata: &SnapshotMetadata,
    dir: &Path,
    store: &dyn KvStore,
    cluster: Option<u128>,
    before: impl Fn(&Access),
) -> Result<Bookkeeping> {
    let path = dir.join(SNAPSHOT_FILE);
    if checksum(&path).map_err(unreadable(&path))? != metadata.checksum {
        return Err(differs(&path));
    }
    verify(dir)?;
    let mut installed = None;
    let mut copy = |view: &dyn KvView| {
        let book = Bookkeeping::load(view)?;
        if book.last_applied != metadata.last_included {
            return Err(differs(&path));
        }
        before(&Tables::load(view)?.access);
        let ranges =
            [StoreRange::internal(), StoreRange::users(), StoreRange::versions(), StoreRange::revisions(0, u64::MAX)];
        let pairs = ranges.into_iter().flat_map(|range| {
            let mut scan = Scan::new(view, range, Direction::Forward, usize::MAX);
            std::iter::from_fn(move || scan.next_pair().transpose())
        });
        store.replace_all(&mut pairs.chain(cluster.map(crate::format::cluster_label::pair).map(Ok)))?;
        installed = Some(book);
        Ok(())
    };
    of(store)?.read(&dir.join(DIRECTORY), &mut |stored| with_wrapped_view(stored, &mut copy))?;
    installed.ok_or_else(|| Error::backend("Checkpoints::read returned without calling its closure"))
}

fn of(store: &dyn KvStore) -> Result<&dyn Checkpoints> {
    store.checkpoints().ok_or_else(|| Error::unsupported("this storage engine has no checkpoints"))
}

fn checksum(path: &Path) -> io::Result<SnapshotChecksum> {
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

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| match error.kind() {
        io::ErrorKind::NotFound => Error::corrupt(format!("{} is missing", path.display())),
        _ => Error::refused(format!("reading {}", path.display()), error),
    }
}

fn differs(path: &Path) -> Error {
    Error::corrupt(format!("{}: the file does not match its checkpoint", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_version_1_stays_readable_and_finds_damage() {
        let dir = tempfile::tempdir().unwrap();
        let files = dir.path().join("local-checkpoint");
        let list = "d-engine checkpoint 1\n4 - a table\n3 ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad own\n";
        fs::write(dir.path().join("snapshot.bin"), list).unwrap();
        fs::create_dir(&files).unwrap();
        assert!(is_in(dir.path()) && verify(dir.path()).is_err());
        for (table, own, total) in [("data", "abc", Some(7)), ("dat", "abc", None), ("data", "abd", None)] {
            fs::write(files.join("a table"), table).and(fs::write(files.join("own"), own)).unwrap();
            assert_eq!(verify(dir.path()).ok().map(|sizes| sizes.total), total);
        }
    }
}
