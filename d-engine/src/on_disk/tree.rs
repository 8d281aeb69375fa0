//! Lists, hashes, copies and fsyncs the files of a closed database.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use d_engine_core::directory::{create_file, create_private};
use d_engine_core::{Error, Result, SnapshotChecksum};

use crate::util::fs::{sync_dir, sync_file};

/// The contents of a directory, by their paths within it.
pub(super) struct Tree {
    root: PathBuf,
    /// Parents come first, starting with the empty path of the root.
    directories: Vec<String>,
    files: Vec<(String, u64)>,
}

impl Tree {
    pub(super) fn list(root: &Path) -> Result<Self> {
        let unreadable = |error| Error::refused(format!("listing {}", root.display()), error);
        let mut tree = Self { root: root.into(), directories: Vec::new(), files: Vec::new() };
        let mut pending = vec![String::new()];
        while let Some(prefix) = pending.pop() {
            for entry in fs::read_dir(root.join(&prefix)).map_err(unreadable)? {
                let entry = entry.map_err(unreadable)?;
                let found = entry.metadata().map_err(unreadable)?;
                match entry.file_name().to_str() {
                    Some(name) if found.is_dir() => pending.push(format!("{prefix}{name}/")),
                    Some(name) if found.is_file() => tree.files.push((format!("{prefix}{name}"), found.len())),
                    _ => {
                        let path = entry.path();
                        return Err(Error::invalid(format!(
                            "{} is not a regular file with a UTF-8 name",
                            path.display()
                        )));
                    }
                }
            }
            tree.directories.push(prefix);
        }
        Ok(tree)
    }

    /// Hashes a sorted line with the path and the length of each file. The node hashes their contents.
    pub(super) fn checksum(&self) -> SnapshotChecksum {
        let mut lines: Vec<_> = self.files.iter().map(|(path, len)| format!("{path} {len}\n")).collect();
        lines.sort();
        SnapshotChecksum::of(lines.concat().as_bytes())
    }

    /// Copies the tree into the empty directory `to`, without fsyncs. Immutable files are linked, unless they are on another volume.
    pub(super) fn copy(&self, to: &Path, is_immutable: fn(&Path) -> bool) -> Result<()> {
        let copy = || -> io::Result<()> {
            self.directories.iter().skip(1).try_for_each(|path| create_private(&to.join(path)))?;
            for (path, _) in &self.files {
                let source = self.root.join(path);
                let target = to.join(path);
                if !(is_immutable(&source) && fs::hard_link(&source, &target).is_ok()) {
                    io::copy(&mut File::open(source)?, &mut create_file(&target)?)?;
                }
            }
            Ok(())
        };
        copy().map_err(|error| Error::refused(format!("copying {} to {}", self.root.display(), to.display()), error))
    }

    pub(super) fn sync(&self) -> Result<()> {
        self.files.iter().try_for_each(|(path, _)| sync_file(&self.root.join(path)))?;
        self.directories.iter().try_for_each(|path| sync_dir(&self.root.join(path)))
    }
}
