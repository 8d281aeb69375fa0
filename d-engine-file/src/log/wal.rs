//! The `wal` directory: making segments and giving them their names. Knows nothing of entries.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::{Error, Result};

use crate::format::segment::{PAGE, SegmentHeader, file_name, is_spare, spare_name};
use crate::vfs::{Vfs, VfsDir, VfsFile, ZEROS_STEP, fill_with_zeros};

/// Bytes that a segment is prepared by in one step.
pub(crate) const STEP: u64 = ZEROS_STEP;
const PREPARED: &str = "next.tmp";

/// The directory of segments on its disk.
#[derive(Debug, Clone)]
pub(crate) struct WalDir {
    pub(crate) disk: Arc<dyn Vfs>,
    path: PathBuf,
    held: Option<Arc<dyn VfsDir>>,
}

/// A file that becomes the next segment: zeros, or a purged segment with whatever it held. Durable but for its name.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) file: Arc<dyn VfsFile>,
    pub(crate) length: u64,
    path: PathBuf,
}

impl WalDir {
    pub(crate) fn new(disk: Arc<dyn Vfs>, dir: &Path) -> Self {
        Self { disk, path: dir.join("wal"), held: None }
    }

    /// The same for writing: the directory stays open, for a new segment must not fail once it has its name.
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

    /// Begins to prepare a segment. One at a time: there is one name for it.
    pub(crate) fn begin_prepared(&self) -> Result<Prepared> {
        let path = self.path.join(PREPARED);
        let file = self.disk.create(&path).map_err(|e| Error::refused(format!("creating {}", path.display()), e))?;
        Ok(Prepared { file, length: 0, path })
    }

    /// Appends zeros up to `length`, durably. They are written, not allocated: unwritten extents would cost the log a
    /// journal commit at each first use. On an error the file is removed.
    pub(crate) fn extend_prepared(&self, prepared: &mut Prepared, length: u64) -> Result<()> {
        let done = fill_with_zeros(prepared.file.as_ref(), prepared.length, length);
        done.map_err(|error| self.not_prepared(prepared, error))?;
        prepared.length = prepared.length.max(length);
        Ok(())
    }

    /// [`WalDir::extend_prepared`] by space that reads as zeros and was not written: the whole rest for the price of a few
    /// pages, where the appends are so large that theirs does not show.
    pub(crate) fn allocate_prepared(&self, prepared: &mut Prepared, length: u64) -> Result<()> {
        if prepared.length >= length {
            return Ok(());
        }
        let done = prepared.file.allocate(length).and_then(|()| prepared.file.sync_data());
        done.map_err(|error| self.not_prepared(prepared, error))?;
        prepared.length = length;
        Ok(())
    }

    /// The file is given up: on a full disk, what was prepared in vain is space that something else can use.
    fn not_prepared(&self, prepared: &Prepared, error: std::io::Error) -> Error {
        self.discard(prepared);
        Error::refused(format!("preparing the next segment in {}", self.path.display()), error)
    }

    /// Gives up what was being prepared, and its space. Best effort: opening cleans up as well.
    pub(crate) fn discard(&self, prepared: &Prepared) {
        let _ = self.disk.remove(&prepared.path);
    }

    /// Gives up a new file. A spare one stays for the next who opens the log.
    pub(crate) fn discard_if_new(&self, prepared: &Prepared) {
        if prepared.path.file_name().is_some_and(|name| name == PREPARED) {
            self.discard(prepared);
        }
    }

    /// Writes the first page of the segment of `header` into a prepared file, with `content` behind it; durable on return.
    /// What the file held before does not validate under the new header.
    ///
    /// # Errors
    /// Of [`Error::refused`], and the file can be used again: it is no segment before [`WalDir::name`].
    pub(crate) fn begin_segment(&self, prepared: &Prepared, header: &SegmentHeader, content: &[u8]) -> Result<()> {
        let doing = |what: &str| format!("{what} the new segment {}", self.segment_path(header.sequence).display());
        let mut bytes = header.encode();
        debug_assert_eq!(bytes.len() as u64, PAGE);
        bytes.extend_from_slice(content);
        prepared.file.write_all_at(&bytes, 0).map_err(|e| Error::refused(doing("writing the header of"), e))?;
        prepared.file.sync_data().map_err(|e| Error::io(doing("syncing"), e))
    }

    /// Gives the file its name, durably, after its bytes: a crash leaves the segment as it should be, or none.
    ///
    /// # Errors
    /// Of [`Error::refused`] if the file has its old name still; `Io` if it is not known which one a crash leaves.
    pub(crate) fn name(&self, prepared: &Prepared, sequence: u64) -> Result<()> {
        let path = self.segment_path(sequence);
        let doing = |what: &str| format!("{what} the new segment {}", path.display());
        self.disk.rename(&prepared.path, &path).map_err(|e| Error::refused(doing("renaming"), e))?;
        self.sync().map_err(|e| Error::io(doing("syncing the directory of"), e))
    }

    /// Keeps the file of a segment that the state file no longer counts, to be written again. Nobody else may hold the
    /// file. The new name need not be durable: under the old one it is not counted either.
    ///
    /// # Errors
    /// Of [`Error::refused`] if there is no space for the new name.
    pub(crate) fn retire(&self, sequence: u64, file: &Arc<dyn VfsFile>) -> Result<Prepared> {
        let (from, path) = (self.segment_path(sequence), self.path.join(spare_name(sequence)));
        let length = whole_pages(file.as_ref())
            .map_err(|e| Error::io(format!("reading the length of {}", from.display()), e))?;
        self.disk
            .rename(&from, &path)
            .map_err(|e| Error::refused(format!("renaming {} to {} for reuse", from.display(), path.display()), e))?;
        Ok(Prepared { file: Arc::clone(file), length, path })
    }

    /// Gives a damaged segment that the state file no longer counts a name under which it is kept.
    pub(crate) fn set_aside(&self, sequence: u64) -> std::io::Result<()> {
        let path = self.segment_path(sequence);
        self.disk.rename(&path, &path.with_extension("damaged")).and_then(|()| self.sync())
    }

    pub(crate) fn remove(&self, sequence: u64) -> Result<()> {
        let path = self.segment_path(sequence);
        self.disk.remove(&path).map_err(|e| Error::io(format!("removing {}", path.display()), e))
    }

    /// What an earlier owner left: spare files, at most `max` of them, while all else that is no segment is removed.
    pub(crate) fn leftovers(&self, names: &[String], max: usize) -> Result<Vec<Prepared>> {
        let mut spares = Vec::new();
        for name in names.iter().filter(|name| is_spare(name) || *name == PREPARED) {
            let path = self.path.join(name);
            if is_spare(name) && spares.len() < max {
                let opening = |e| Error::io(format!("opening {}", path.display()), e);
                let file = self.disk.open(&path).map_err(opening)?;
                let length = whole_pages(file.as_ref()).map_err(opening)?;
                spares.push(Prepared { file, length, path });
            } else {
                self.disk.remove(&path).map_err(|e| Error::io(format!("removing {}", path.display()), e))?;
            }
        }
        Ok(spares)
    }
}

/// Length of a file in bytes, without the part of a page at its end.
fn whole_pages(file: &dyn VfsFile) -> std::io::Result<u64> {
    Ok(file.len()? / PAGE * PAGE)
}
