//! One snapshot on disk: a directory with the snapshot file, and a slot file with its metadata.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use d_engine_core::snapshot::ChecksumWriter;
use d_engine_core::{Error, LogId, Result, Scrubber, SnapshotChecksum, SnapshotMetadata, slot};

use crate::util::fs::{create, entries, io_error, sync_dir, sync_file, write_synced};

/// The snapshot itself, whatever the state machine called it.
pub(super) const DATA: &str = "snapshot.bin";
pub(super) const METADATA: &str = "metadata.slots";
/// Holds the index of the configuration's entry, in decimal.
const INDEX: &str = "configuration-index";
/// How the names of files begin that are no part of a snapshot: see `StateMachine::generate_snapshot_data`.
const LOCAL: &[u8] = b"local-";
const TAG: [u8; 4] = *b"snap";

/// What is kept about a snapshot, here and on the wire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) metadata: SnapshotMetadata,
    /// SHA-256 of the file by the engine's own count; the metadata has the state machine's checksum.
    pub(crate) digest: SnapshotChecksum,
}

impl Record {
    /// Reads the record of the snapshot in `dir`.
    pub(crate) fn load(dir: &Path) -> Result<Self> {
        let path = dir.join(METADATA);
        let bytes = fs::read(&path).map_err(io_error("reading", &path))?;
        slot::check_len(TAG, bytes.len() as u64)
            .and_then(|()| slot::load(TAG, &bytes))
            .and_then(|slot| Self::decode(&slot.payload))
            .map_err(|error| match error {
                Error::Corrupt { place, .. } => Error::corrupt(format!("{}: {place}", path.display())),
                other => other,
            })
    }

    pub(crate) fn at(&self) -> LogId {
        self.metadata.last_included
    }

    /// Whether both are about the same bytes, so that a broken transfer of one may go on with the other.
    pub(crate) fn is_same_file(&self, other: &Self) -> bool {
        (self.at(), self.digest, self.metadata.size) == (other.at(), other.digest, other.metadata.size)
    }

    fn encode(&self) -> Vec<u8> {
        [self.digest.as_ref(), &self.metadata.encode()].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        let (digest, metadata) =
            bytes.split_first_chunk::<32>().ok_or_else(|| Error::corrupt("snapshot metadata: too short"))?;
        Ok(Self { metadata: SnapshotMetadata::decode(metadata)?, digest: SnapshotChecksum::new(*digest) })
    }
}

/// Writes the record into the snapshot's directory; durable on return, the directory's names too.
pub(super) fn save(dir: &Path, record: &Record) -> Result<()> {
    let path = dir.join(METADATA);
    let bytes = slot::new_file(TAG, &record.encode())?;
    write_synced(create(&path), &path, bytes)?;
    sync_dir(dir)
}

/// Writes down which entry the snapshot's configuration is, in a file next to the record, which older versions read as well. Durable
/// with the record.
pub(super) fn save_index(dir: &Path, index: u64) -> Result<()> {
    let path = dir.join(INDEX);
    write_synced(create(&path), &path, index.to_string())
}

/// What [`save_index`] wrote; 0 where there is nothing readable: then nothing is lost but the number.
pub(super) fn load_index(dir: &Path) -> u64 {
    fs::read_to_string(dir.join(INDEX)).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// SHA-256 of a file and its length, by reading it.
pub(super) fn digest(path: &Path) -> Result<(SnapshotChecksum, u64)> {
    digest_of(&File::open(path).map_err(io_error("opening", path))?, path, &mut ())
}

/// Like [`digest`], but paced, and bypassing the page cache where that is possible.
pub(super) fn digest_from_disk(path: &Path, scrubber: &mut dyn Scrubber) -> Result<(SnapshotChecksum, u64)> {
    let file = File::open(path).map_err(io_error("opening", path))?;
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
    digest_of(&file, path, scrubber)
}

fn digest_of(file: &File, path: &Path, scrubber: &mut dyn Scrubber) -> Result<(SnapshotChecksum, u64)> {
    const STEP_BYTES: u64 = 1 << 20;
    let (mut sum, mut len) = (ChecksumWriter::new(io::sink()), 0);
    loop {
        let read = io::copy(&mut file.take(STEP_BYTES), &mut sum).map_err(io_error("reading", path))?;
        if read == 0 {
            return Ok((sum.finish().1, len));
        }
        len += read;
        scrubber.pace(read as usize)?;
    }
}

/// Gives the one file that a state machine has written its name. Files next to it for this node alone stay.
pub(crate) fn settle_data(dir: &Path) -> Result<PathBuf> {
    let mut files = entries(dir).map_err(io_error("listing", dir))?;
    files.retain(|path| !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(LOCAL)));
    let [file] = &files[..] else {
        return Err(Error::invalid(format!(
            "the state machine must write a snapshot as exactly one file, but it wrote {} files to {}",
            files.len(),
            dir.display()
        )));
    };
    let data = dir.join(DATA);
    fs::rename(file, &data).map_err(io_error("renaming", file))?;
    sync_file(&data)?;
    Ok(data)
}

/// Removes a directory with everything in it, if it is there.
pub(super) fn remove(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("removing", dir)(error)),
        _ => Ok(()),
    }
}
