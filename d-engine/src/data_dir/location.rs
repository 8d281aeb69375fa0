//! The file `LOCATION`, by which a data directory knows whether it is a copy.
//!
//! The file records its own [identity](FileId), and those of its directory and the log's. A rename or a remount keeps them, and a copy
//! does not. The node replaces the file as its log grows, so an older version that is written over it does not match either.
//!
//! ```text
//! version 1
//! INODE BIRTH_TIME …     of the file, the directory, its `log` and its parent
//! ADDRESS                that the node has advertised
//! PATH                   of the directory, absolute and without links
//! ```
//!
//! A directory without the file is new or comes from 0.3.6, and counts as an original. Any other contents mean a copy that may run anywhere.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::{Error, LogId, Result};
use d_engine_raft::Status;
use d_engine_types::platform;

use crate::file_names::{KV, LOCATION, LOG, Role, STATE, role_of};
use crate::util::file_id::FileId;
use crate::util::fs::{create, entries, io_error, parent, read_optional, remove_file, replace, sync_dir, write_synced};
use crate::util::os::inode;
use crate::util::sync::lock;

const VERSION: &str = "version 1";

/// A data directory that may have forgotten what its member did later.
pub(crate) struct Copied {
    /// `None` after a takeover or a restore, by which the operator has said that the copy is the member.
    original: Option<Record>,
    dir: PathBuf,
}

struct Record {
    file: FileId,
    dir: FileId,
    log: FileId,
    parent: FileId,
    address: String,
    path: PathBuf,
}

impl Copied {
    /// Returns `None` if `dir` is an original. Writes nothing.
    pub(crate) fn find(dir: &Path) -> Result<Option<Self>> {
        let Some(bytes) = read_optional(&dir.join(LOCATION))? else { return Ok(None) };
        let original = Record::parse(&String::from_utf8_lossy(&bytes));
        if let Some(record) = &original
            // Windows gives a file the birth time of the one that it replaces.
            && (cfg!(windows) || record.file.is(FileId::of(&dir.join(LOCATION))?))
            && record.dir.is(FileId::of(dir)?)
            && FileId::of(&dir.join(LOG)).ok().is_none_or(|log| record.log.is_unknown() || record.log.is(log))
        {
            return Ok(None);
        }
        Ok(Some(Self { original, dir: dir.to_path_buf() }))
    }

    /// The address at which the original ran. `None` if the copy may run at any.
    pub(crate) fn former_address(&self) -> Option<&str> {
        self.original.as_ref().map(|original| original.address.as_str())
    }

    /// Whether the copy is known to replace its original: that has left its place on this machine, or the operator has said so.
    pub(crate) fn is_replacement(&self) -> bool {
        let Some(original) = &self.original else { return true };
        let sees_its_place = FileId::of(parent(&original.path)).is_ok_and(|found| original.parent.is(found));
        let is_gone = original.path.join(LOCATION).try_exists().is_ok_and(|exists| !exists);
        sees_its_place && (is_gone || is_same(&original.path, &self.dir))
    }

    /// Returns a file or a store that another directory also has, through a hard or a symbolic link.
    pub(crate) fn shared_file(&self) -> Option<PathBuf> {
        let original = self.original.as_ref().map(|it| &it.path).filter(|path| !is_same(path, &self.dir));
        let is_linked = |store: &&str| original.is_some_and(|path| is_same(&path.join(store), &self.dir.join(store)));
        let linked_store = [LOG, KV, STATE].into_iter().find(is_linked).map(|store| self.dir.join(store));
        linked_store.or_else(|| linked_from_outside(&self.dir))
    }
}

impl Record {
    fn parse(text: &str) -> Option<Self> {
        let lines: Vec<&str> = text.strip_suffix('\n')?.splitn(4, '\n').collect();
        let [VERSION, ids, address, path] = lines[..] else { return None };
        let numbers: Vec<u64> = ids.split(' ').map(|digits| digits.parse().ok()).collect::<Option<_>>()?;
        let ids: Vec<FileId> = numbers.chunks_exact(2).map(|id| FileId { inode: id[0], born_ns: id[1] }).collect();
        let [file, dir, log, parent] = ids[..] else { return None };
        Some(Self { file, dir, log, parent, address: address.to_owned(), path: path.into() })
    }
}

fn is_same(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Returns a file that has more hard links than `dir` holds. Snapshots and the files that were set aside never change, and do not count.
fn linked_from_outside(dir: &Path) -> Option<PathBuf> {
    let is_fixed = |path: &Path| {
        let top = path.strip_prefix(dir).ok().and_then(|inside| inside.iter().next()?.to_str());
        matches!(top.and_then(role_of), Some(Role::Snapshots | Role::Aside))
    };
    // For each inode: the links that have not been found, and a name under which it may be written.
    let mut files: BTreeMap<u64, (u64, Option<PathBuf>)> = BTreeMap::new();
    let mut pending: Vec<PathBuf> = entries(dir).unwrap_or_default();
    while let Some(path) = pending.pop() {
        let Ok(found) = path.symlink_metadata() else { continue };
        if found.is_dir() {
            pending.extend(entries(&path).unwrap_or_default());
        } else if found.is_file() && platform::links(&found) > 1 {
            let (missing, name) = files.entry(inode(&found)).or_insert((platform::links(&found), None));
            *missing = missing.saturating_sub(1);
            *name = name.take().or_else(|| (!is_fixed(&path)).then_some(path));
        }
    }
    files.into_values().find_map(|(missing, name)| name.filter(|_| missing > 0))
}

/// Durably marks `dir` as a copy that may run at any address.
pub(crate) fn mark_as_replacement(dir: &Path) -> Result<()> {
    replace(&dir.join(LOCATION), "This directory replaces its member, and catches up before it votes.\n")
}

/// Returns whether the data directory `dir` is a copy that has not caught up yet.
pub fn is_copy(dir: &Path) -> Result<bool> {
    Ok(Copied::find(dir)?.is_some())
}

/// Makes a copy count as an original from its next start, although it may have forgotten votes and entries. Refuses one that shares
/// files with another directory.
pub fn trust_copy(dir: &Path) -> Result<()> {
    if let Some(file) = Copied::find(dir)?.and_then(|copy| copy.shared_file()) {
        return Err(Error::invalid(format!("{} is a link to a file of another directory", file.display())));
    }
    remove_file(&dir.join(LOCATION))
}

/// Keeps the file of a running node current.
pub(crate) struct Location {
    dir: OpenDirectory,
    address: String,
    /// The term and the last entry when the file was last replaced. Locked meanwhile.
    recorded: Mutex<Option<(u64, LogId)>>,
}

impl Location {
    pub(crate) fn new(dir: OpenDirectory, address: String) -> Self {
        Self { dir, address, recorded: Mutex::new(None) }
    }

    /// Durably records that the directory is the original, and so outdates its copies. Does nothing while the node is in doubt or has
    /// failed, or if it has not changed since the last call. A failure leaves the earlier record, which is safe. Blocks.
    pub(crate) fn renew(&self, status: &Status) {
        let mut recorded = lock(&self.recorded);
        let current = Some((status.term, status.last));
        if status.doubt.is_some() || status.failure.is_some() || *recorded == current {
            return;
        }
        match self.dir.within(|dir| self.write(dir)) {
            Ok(()) => *recorded = current,
            Err(error) => tracing::debug!(%error, "cannot record the location of the data directory; will retry"),
        }
    }

    fn write(&self, dir: &Path) -> Result<()> {
        let file = dir.join(LOCATION);
        let temporary = file.with_extension("tmp");
        let created = create(&temporary).map_err(io_error("creating", &temporary))?;
        let path = self.dir.path().canonicalize().map_err(io_error("resolving", dir))?;
        // A program may keep its log elsewhere.
        let log = FileId::of(&dir.join(LOG)).unwrap_or_default();
        let ids = [FileId::of(&temporary)?, FileId::of(dir)?, log, FileId::of(parent(&path))?];
        let ids = ids.map(|FileId { inode, born_ns }| format!("{inode} {born_ns}")).join(" ");
        write_synced(Ok(created), &temporary, format!("{VERSION}\n{ids}\n{}\n{}\n", self.address, path.display()))?;
        fs::rename(&temporary, &file).map_err(io_error("naming", &file))?;
        sync_dir(dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(dir: &Path) {
        fs::create_dir_all(dir.join(LOG)).unwrap();
        Location::new(OpenDirectory::at(dir), "a:1".into()).write(dir).unwrap();
    }

    #[test]
    fn version_1_stays_readable() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(LOCATION), "version 1\n7 8 9 10 11 12 13 14\nnode:1\n/no/such/data\n").unwrap();
        let copy = Copied::find(dir.path()).unwrap().unwrap();
        assert_eq!((copy.former_address(), copy.is_replacement()), (Some("node:1"), false));
        mark_as_replacement(dir.path()).unwrap();
        let copy = Copied::find(dir.path()).unwrap().unwrap();
        assert_eq!((copy.former_address(), copy.is_replacement()), (None, true));
    }

    #[cfg(unix)]
    #[test]
    fn a_rename_is_no_copy_but_an_older_file_that_is_written_back_is() {
        let root = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| root.path().join(name));
        record(&old);
        fs::rename(&old, &new).unwrap();
        assert!(!is_copy(&new).unwrap());
        let earlier = fs::read(new.join(LOCATION)).unwrap();
        // Birth times have the resolution of the kernel's tick.
        std::thread::sleep(std::time::Duration::from_millis(20));
        record(&new);
        fs::write(new.join(LOCATION), earlier).unwrap();
        assert!(is_copy(&new).unwrap());

        record(&new);
        fs::rename(new.join(LOG), root.path().join("newer log")).unwrap();
        fs::create_dir(new.join(LOG)).unwrap();
        assert!(is_copy(&new).unwrap(), "only the log was put back");
    }

    #[cfg(unix)]
    #[test]
    fn only_links_to_another_directory_are_shared() {
        let root = tempfile::tempdir().unwrap();
        let [original, copy] = ["original", "copy"].map(|name| root.path().join(name));
        record(&original);
        std::thread::sleep(std::time::Duration::from_millis(20));
        fs::create_dir_all(copy.join("snapshots")).unwrap();
        fs::hard_link(original.join(LOCATION), copy.join(LOCATION)).unwrap();
        let shared = || Copied::find(&copy).unwrap().unwrap().shared_file();
        assert_eq!(shared(), Some(copy.join(LOCATION)));
        assert!(!is_copy(&original).unwrap() && trust_copy(&copy).is_err());

        record(&original);
        fs::hard_link(copy.join(LOCATION), copy.join("snapshots/own")).unwrap();
        assert_eq!(shared(), None);
        std::os::unix::fs::symlink(original.join(LOG), copy.join(LOG)).unwrap();
        assert_eq!(shared(), Some(copy.join(LOG)));
        fs::remove_dir_all(&original).unwrap();
        assert_eq!(shared(), None);
    }
}
