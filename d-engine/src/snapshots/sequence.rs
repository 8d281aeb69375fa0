//! A portable snapshot as one sequence of bytes: either its only file, or a [`Manifest`] followed by the files of its directory.
//!
//! Peers, archives and backups see only this sequence. A node never stores it in that form.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use d_engine_core::snapshot::manifest::Manifest;
use d_engine_core::snapshot::{ChecksumWriter, Steady};
use d_engine_core::{Error, Result, Scrubber, SnapshotChecksum};

use crate::util::fs::{create_dir, io_error, private, sync_dir};

/// The bytes that are hashed or unpacked in one step.
const STEP_BYTES: u64 = 1 << 20;

/// Reads files as if they were one. Only one of them is open at a time.
pub(crate) struct Sequence {
    parts: Vec<Part>,
    /// The open file, and its position in `parts`.
    open: (usize, File),
    bypasses_cache: bool,
}

struct Part {
    path: PathBuf,
    start: u64,
    end: u64,
}

impl Sequence {
    /// Opens a snapshot of one file, which stays readable even if it is removed.
    pub(crate) fn of_file(path: &Path) -> Result<Self> {
        let file = File::open(path).map_err(io_error("opening", path))?;
        let end = file.metadata().map_err(io_error("reading", path))?.len();
        Ok(Self {
            parts: vec![Part { path: path.to_path_buf(), start: 0, end }],
            open: (0, file),
            bypasses_cache: false,
        })
    }

    /// Opens the manifest at `path`, whose files are in `root`. They must stay there while they are read.
    pub(crate) fn of_directory(path: &Path, root: &Path) -> Result<Self> {
        let mut sequence = Self::of_file(path)?;
        let manifest = Manifest::decode(&sequence.read_at(0, sequence.len() as usize)?)?;
        for (name, len) in manifest.files() {
            let start = sequence.len();
            let path = root.join(name);
            let found = path.metadata().map_err(io_error("reading", &path))?.len();
            if found != len {
                return Err(Error::corrupt(format!("{} is {found} bytes long, expected {len}", path.display())));
            }
            sequence.parts.push(Part { path, start, end: start + len });
        }
        Ok(sequence)
    }

    /// Reads from the disk instead of the page cache, where that is possible.
    pub(crate) fn bypassing_cache(self) -> Self {
        evict(&self.open.1);
        Self { bypasses_cache: true, ..self }
    }

    pub(crate) fn len(&self) -> u64 {
        self.parts.last().map_or(0, |part| part.end)
    }

    /// Computes the SHA-256 of the whole sequence.
    pub(crate) fn digest(&mut self, scrubber: &mut dyn Scrubber) -> Result<SnapshotChecksum> {
        let mut sum = ChecksumWriter::new(io::sink());
        for offset in (0..self.len()).step_by(STEP_BYTES as usize) {
            let bytes = self.read_at(offset, (self.len() - offset).min(STEP_BYTES) as usize)?;
            sum.write_all(&bytes)?;
            scrubber.pace(bytes.len())?;
        }
        Ok(sum.finish().1)
    }

    /// Reads exactly `len` bytes.
    pub(crate) fn read_at(&mut self, offset: u64, len: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let mut done = 0;
        while done < len {
            let at = offset + done as u64;
            let index = self.parts.partition_point(|part| part.end <= at);
            let part =
                self.parts.get(index).ok_or_else(|| Error::corrupt(format!("the snapshot ends at byte {at}")))?;
            if self.open.0 != index {
                self.open = (index, File::open(&part.path).map_err(io_error("opening", &part.path))?);
                if self.bypasses_cache {
                    evict(&self.open.1);
                }
            }
            let step = (part.end - at).min((len - done) as u64) as usize;
            let file = &mut self.open.1;
            file.seek(SeekFrom::Start(at - part.start))
                .and_then(|_| file.read_exact(&mut bytes[done..done + step]))
                .map_err(io_error("reading", &part.path))?;
            done += step;
        }
        Ok(bytes)
    }
}

fn evict(_file: &File) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(_file, 0, None, rustix::fs::Advice::DontNeed);
}

/// Writes the files of a directory's sequence as they arrive. It is unusable after an error.
pub(crate) struct Unpacker {
    len: u64,
    /// The part of the manifest that has arrived.
    head: Vec<u8>,
    manifest: Option<Manifest>,
    /// The files that have not been created yet.
    pending: std::vec::IntoIter<(String, u64)>,
    /// The file being written, and the number of bytes that it lacks.
    current: Option<(Steady<File>, u64)>,
}

impl Unpacker {
    /// Expects a sequence of `len` bytes.
    pub(crate) fn new(len: u64) -> Self {
        Self { len, head: Vec::new(), manifest: None, pending: Vec::new().into_iter(), current: None }
    }

    /// Unpacks all of `input` into the empty directory `root`.
    pub(crate) fn unpack(mut self, mut input: impl Read, root: &Path) -> Result<()> {
        let mut bytes = Vec::new();
        while input.by_ref().take(STEP_BYTES).read_to_end(&mut bytes).map_err(io_error("unpacking into", root))? > 0 {
            self.write(root, &bytes)?;
            bytes.clear();
        }
        self.finish(root).map(drop)
    }

    /// Takes the next bytes. `root` is the same directory in every call, and is empty at first.
    pub(crate) fn write(&mut self, root: &Path, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let taken = match &mut self.current {
                Some((file, lacking)) => {
                    let step = (*lacking).min(bytes.len() as u64);
                    file.write_all(&bytes[..step as usize]).map_err(io_error("writing to", root))?;
                    *lacking -= step;
                    step as usize
                }
                None if self.manifest.is_none() => self.read_manifest(root, bytes)?,
                None => return Err(Error::corrupt("the snapshot continues after its last file")),
            };
            bytes = &bytes[taken..];
            self.advance(root)?;
        }
        Ok(())
    }

    /// Makes the directory durable, and returns its manifest.
    pub(crate) fn finish(self, root: &Path) -> Result<Manifest> {
        let manifest = self.manifest.filter(|_| self.current.is_none());
        let manifest = manifest.ok_or_else(|| Error::corrupt("the snapshot ends before its last file"))?;
        sync_directories(&manifest, root)?;
        Ok(manifest)
    }

    /// Returns how many of `bytes` belong to the manifest. Nothing is created before all of it has been validated.
    fn read_manifest(&mut self, root: &Path, bytes: &[u8]) -> Result<usize> {
        let taken = bytes.len().min(self.head_len()? - self.head.len());
        self.head.extend_from_slice(&bytes[..taken]);
        if self.head.len() < self.head_len()? {
            return Ok(taken);
        }
        let manifest = Manifest::decode(&std::mem::take(&mut self.head))?;
        if manifest.sequence_len() != self.len {
            let listed = manifest.sequence_len();
            return Err(Error::corrupt(format!("the snapshot's manifest lists {listed} bytes, expected {}", self.len)));
        }
        for path in manifest.directories().map(|name| root.join(name)) {
            create_dir(&path).map_err(io_error("creating", &path))?;
        }
        self.pending = manifest.files().map(|(name, len)| (name.to_owned(), len)).collect::<Vec<_>>().into_iter();
        self.manifest = Some(manifest);
        Ok(taken)
    }

    fn head_len(&self) -> Result<usize> {
        self.head.get(..Manifest::PREFIX_LEN).map_or(Ok(Manifest::PREFIX_LEN), Manifest::announced_len)
    }

    /// Closes complete files and creates the following ones, up to the first that lacks bytes.
    fn advance(&mut self, root: &Path) -> Result<()> {
        while self.current.as_ref().is_none_or(|(_, lacking)| *lacking == 0) {
            if let Some((file, _)) = self.current.take() {
                file.into_inner().sync_all().map_err(io_error("syncing a file in", root))?;
            }
            let Some((name, len)) = self.pending.next() else { break };
            let path = root.join(name);
            // Two names can mean the same file where case does not matter.
            let file = private().write(true).create_new(true).open(&path).map_err(io_error("creating", &path))?;
            self.current = Some((Steady::new(file), len));
        }
        Ok(())
    }
}

/// Makes the names in `root` and its subdirectories durable.
pub(super) fn sync_directories(manifest: &Manifest, root: &Path) -> Result<()> {
    manifest.directories().try_for_each(|name| sync_dir(&root.join(name)))?;
    sync_dir(root)
}
