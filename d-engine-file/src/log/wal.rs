//! The `wal` directory: creates, renames and removes segment files. Knows nothing about entries.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::{Error, Result};

use crate::format::segment::{PAGE, SegmentHeader, file_name, is_spare, spare_name};
use crate::vfs::{Vfs, VfsDir, VfsFile, ZEROS_STEP, fill_with_zeros};

/// The bytes of a segment that are zero-filled in one step.
pub(crate) const STEP: u64 = ZEROS_STEP;
const PREPARED: &str = "next.tmp";

/// The directory that holds the segments.
#[derive(Debug, Clone)]
pub(crate) struct WalDir {
    pub(crate) disk: Arc<dyn Vfs>,
    path: PathBuf,
    held: Option<Arc<dyn VfsDir>>,
}

/// A file that will become the next segment: zero-filled, or recycled with its old contents. Only its name is not
/// durable.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) file: Arc<dyn VfsFile>,
    pub(crate) length: u64,
    pub(crate) is_zero_filled: bool,
    path: PathBuf,
}

impl WalDir {
    pub(crate) fn new(disk: Arc<dyn Vfs>, dir: &Path) -> Self {
        Self { disk, path: dir.join("wal"), held: None }
    }

    /// Keeps the directory open for writing, so that opening it cannot fail after a new segment has been renamed.
    pub(crate) fn held(self) -> Result<Self> {
        let opening = |e| Error::refused(format!("opening the directory {}", self.path.display()), e);
        let held = self.disk.hold_dir(&self.path).map_err(opening)?;
        Ok(Self { held, ..self })
    }

    /// Makes the names of the segments durable.
    pub(crate) fn sync(&self) -> std::io::Result<()> {
        match &self.held {
            Some(dir) => dir.sync(),
            None => self.disk.sync_dir(&self.path),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn segment_path(&self, sequence: u64) -> PathBuf {
        self.path.join(file_name(sequence))
    }

    /// Starts to prepare a segment. Only one can be in progress, because the temporary name is fixed.
    pub(crate) fn begin_prepared(&self) -> Result<Prepared> {
        let path = self.path.join(PREPARED);
        let file = self.disk.create(&path).map_err(|e| Error::refused(format!("creating {}", path.display()), e))?;
        Ok(Prepared { file, length: 0, is_zero_filled: true, path })
    }

    /// Durably extends the file with zeros to `length`. The zeros are written, not allocated, because each unwritten
    /// extent would cost a journal commit on first use. On error, the file is removed.
    pub(crate) fn extend_prepared(&self, prepared: &mut Prepared, length: u64) -> Result<()> {
        let done = fill_with_zeros(prepared.file.as_ref(), prepared.length, length);
        done.map_err(|error| self.not_prepared(prepared, error))?;
        prepared.length = prepared.length.max(length);
        Ok(())
    }

    /// Like [`WalDir::extend_prepared`], but allocates unwritten extents, which writes only a few pages. Use it when
    /// appends are so large that the journal commits do not matter.
    pub(crate) fn allocate_prepared(&self, prepared: &mut Prepared, length: u64) -> Result<()> {
        if prepared.length >= length {
            return Ok(());
        }
        let done = prepared.file.allocate(length).and_then(|()| prepared.file.sync_data());
        done.map_err(|error| self.not_prepared(prepared, error))?;
        prepared.length = length;
        Ok(())
    }

    /// Discards the file, so that its space is available on a full disk.
    fn not_prepared(&self, prepared: &Prepared, error: std::io::Error) -> Error {
        self.discard(prepared);
        Error::refused(format!("preparing the next segment in {}", self.path.display()), error)
    }

    /// Removes a prepared file. This is best effort, because opening the log cleans up too.
    pub(crate) fn discard(&self, prepared: &Prepared) {
        let _ = self.disk.remove(&prepared.path);
    }

    /// Removes a newly created file. A spare file is kept for the next open.
    pub(crate) fn discard_if_new(&self, prepared: &Prepared) {
        if prepared.path.file_name().is_some_and(|name| name == PREPARED) {
            self.discard(prepared);
        }
    }

    /// Durably writes `header`, followed by `content`, to a prepared file. The file's previous contents fail validation
    /// under the new header.
    ///
    /// # Errors
    /// After an error from [`Error::refused`], the file can be reused, because it is not a segment until
    /// [`WalDir::name`].
    pub(crate) fn begin_segment(&self, prepared: &Prepared, header: &SegmentHeader, content: &[u8]) -> Result<()> {
        let doing = |what: &str| format!("{what} the new segment {}", self.segment_path(header.sequence).display());
        let mut bytes = header.encode();
        debug_assert_eq!(bytes.len() as u64, PAGE);
        bytes.extend_from_slice(content);
        prepared.file.write_all_at(&bytes, 0).map_err(|e| Error::refused(doing("writing the header of"), e))?;
        prepared.file.sync_data().map_err(|e| Error::io(doing("syncing"), e))
    }

    /// Durably renames the file. Its contents are already durable, so a crash leaves either a valid segment or none.
    ///
    /// # Errors
    /// An error from [`Error::refused`] if the file still has its old name. `Io` if it is unknown which name survives a
    /// crash.
    pub(crate) fn name(&self, prepared: &Prepared, sequence: u64) -> Result<()> {
        let path = self.segment_path(sequence);
        let doing = |what: &str| format!("{what} the new segment {}", path.display());
        self.disk.rename(&prepared.path, &path).map_err(|e| Error::refused(doing("renaming"), e))?;
        self.sync().map_err(|e| Error::io(doing("syncing the directory of"), e))
    }

    /// Turns a segment that the state file no longer refers to into a spare file. The file must have no other
    /// references. The rename need not be durable, because the segment is ignored under its old name too.
    ///
    /// # Errors
    /// An error from [`Error::refused`] if there is no space for the new name.
    pub(crate) fn retire(&self, sequence: u64, file: &Arc<dyn VfsFile>) -> Result<Prepared> {
        let (from, path) = (self.segment_path(sequence), self.path.join(spare_name(sequence)));
        let length = whole_pages(file.as_ref())
            .map_err(|e| Error::io(format!("reading the length of {}", from.display()), e))?;
        self.disk
            .rename(&from, &path)
            .map_err(|e| Error::refused(format!("renaming {} to {} for reuse", from.display(), path.display()), e))?;
        Ok(Prepared { file: Arc::clone(file), length, is_zero_filled: false, path })
    }

    /// Renames a damaged segment that the state file no longer refers to, so that it is kept.
    pub(crate) fn set_aside(&self, sequence: u64) -> std::io::Result<()> {
        let path = self.segment_path(sequence);
        self.disk.rename(&path, &path.with_extension("damaged")).and_then(|()| self.sync())
    }

    pub(crate) fn remove(&self, sequence: u64) -> Result<()> {
        let path = self.segment_path(sequence);
        self.disk.remove(&path).map_err(|e| Error::io(format!("removing {}", path.display()), e))
    }

    /// Returns up to `max` spare files left by an earlier process. Removes the other spare files and any partly
    /// prepared one.
    pub(crate) fn leftovers(&self, names: &[String], max: usize) -> Result<Vec<Prepared>> {
        let mut spares = Vec::new();
        for name in names.iter().filter(|name| is_spare(name) || *name == PREPARED) {
            let path = self.path.join(name);
            if is_spare(name) && spares.len() < max {
                let opening = |e| Error::io(format!("opening {}", path.display()), e);
                let file = self.disk.open(&path).map_err(opening)?;
                let length = whole_pages(file.as_ref()).map_err(opening)?;
                spares.push(Prepared { file, length, is_zero_filled: false, path });
            } else {
                self.disk.remove(&path).map_err(|e| Error::io(format!("removing {}", path.display()), e))?;
            }
        }
        Ok(spares)
    }
}

/// The length of a file in bytes, rounded down to whole pages.
fn whole_pages(file: &dyn VfsFile) -> std::io::Result<u64> {
    Ok(file.len()? / PAGE * PAGE)
}
