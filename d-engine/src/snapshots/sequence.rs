//! A portable snapshot as one sequence of bytes: either its only file, or a [`Manifest`] followed by the files of its directory.
//!
//! Peers, archives and backups see only this sequence. A node never stores it in that form.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, SeekFrom, Write};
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

    /// Continues with the files in `root`, which follow the manifest `head`. Copies the bytes so far to `arrived`, and counts them.
    pub(crate) fn resume(len: u64, head: &[u8], root: &Path, arrived: &mut impl Write) -> Result<(Self, u64)> {
        let mut unpacker = Self::new(len);
        unpacker.expect(Manifest::decode(head)?)?;
        arrived.write_all(head)?;
        let mut done = head.len() as u64;
        // A file is fsynced before the next one is created, so only the last one needs to stay open.
        while unpacker.current.as_ref().is_none_or(|(_, lacking)| *lacking == 0)
            && let Some((name, len)) = unpacker.pending.as_slice().first()
            && root.join(name).exists()
        {
            let (file, found) = reopen(&root.join(name), *len, arrived)?;
            unpacker.current = Some((file, len - found));
            unpacker.pending.next();
            done += found;
        }
        unpacker.advance(root)?;
        Ok((unpacker, done))
    }

    /// The manifest, once all of it has arrived.
    pub(crate) fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_ref()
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
        let head = std::mem::take(&mut self.head);
        for path in self.expect(Manifest::decode(&head)?)?.directories().map(|name| root.join(name)) {
            create_dir(&path).map_err(io_error("creating", &path))?;
        }
        Ok(taken)
    }

    fn expect(&mut self, manifest: Manifest) -> Result<&Manifest> {
        if manifest.sequence_len() != self.len {
            let listed = manifest.sequence_len();
            return Err(Error::corrupt(format!("the snapshot's manifest lists {listed} bytes, expected {}", self.len)));
        }
        self.pending = manifest.files().map(|(name, len)| (name.to_owned(), len)).collect::<Vec<_>>().into_iter();
        Ok(self.manifest.insert(manifest))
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

/// Opens a partly written file of `len` bytes at its end. Copies its contents to `arrived`, and returns their length.
pub(super) fn reopen(path: &Path, len: u64, arrived: &mut impl Write) -> Result<(Steady<File>, u64)> {
    let file = File::options().read(true).write(true).open(path).map_err(io_error("opening", path))?;
    let mut contents = BufReader::with_capacity(STEP_BYTES as usize, &file);
    let found = io::copy(&mut contents, arrived).map_err(io_error("reading", path))?;
    if found > len {
        return Err(Error::corrupt(format!("{} is {found} bytes long, expected at most {len}", path.display())));
    }
    Ok((Steady::new(file), found))
}

/// Makes the names in `root` and its subdirectories durable.
pub(super) fn sync_directories(manifest: &Manifest, root: &Path) -> Result<()> {
    manifest.directories().try_for_each(|name| sync_dir(&root.join(name)))?;
    sync_dir(root)
}
