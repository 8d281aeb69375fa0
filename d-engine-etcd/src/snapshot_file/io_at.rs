//! Reads and writes at an offset. They move the file's cursor, so only one thread may use a file at a time.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};

pub(super) const CHUNK_LEN: usize = 1 << 20;
/// Writes are fsynced at this interval. If the kernel wrote a large file back at once, the log's fsyncs would wait for all of it.
const SYNC_INTERVAL: u64 = 1 << 20;

pub(super) fn read_at(mut file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn write_at(mut file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    file.write_all(bytes)?;
    if offset % SYNC_INTERVAL + bytes.len() as u64 >= SYNC_INTERVAL { file.sync_data() } else { Ok(()) }
}

/// Offsets and lengths of the chunks in which `len` bytes are streamed.
pub(super) fn chunks(len: u64) -> impl Iterator<Item = (u64, usize)> {
    (0..len).step_by(CHUNK_LEN).map(move |offset| (offset, (len - offset).min(CHUNK_LEN as u64) as usize))
}
