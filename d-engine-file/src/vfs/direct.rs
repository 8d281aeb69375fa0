//! Large writes that bypass the page cache, which would allocate, copy and write back each of their pages.
//!
//! Such a write is no more durable than any other, and still needs an fsync.

use std::cell::RefCell;
use std::fs::File;
use std::io::{IoSlice, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

/// The alignment of the offset, the length and the memory, which suits every common device.
const BLOCK_LEN: usize = 4096;
/// Shorter writes gain nothing.
const LEN_MIN: usize = 128 << 10;
const LEN_MAX: usize = 2 << 20;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Writes the start of `parts`, and returns its length.
///
/// After `None`, write them in the usual way, which also reports any error. Not every file system supports `O_DIRECT`.
pub(super) fn write(file: &File, parts: &[IoSlice<'_>], offset: u64) -> Option<usize> {
    let len = parts.iter().map(|part| part.len()).sum::<usize>().min(LEN_MAX) / BLOCK_LEN * BLOCK_LEN;
    if len < LEN_MIN || !offset.is_multiple_of(BLOCK_LEN as u64) {
        return None;
    }
    // Readers share the file's own descriptor, and their reads are not aligned.
    let flags = rustix::fs::OFlags::DIRECT.bits() as i32;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let direct = File::options().write(true).custom_flags(flags).open(path).ok()?;
    BUFFER.with_borrow_mut(|buffer| {
        if buffer.len() < len + BLOCK_LEN {
            buffer.resize(len + BLOCK_LEN, 0);
        }
        let start = buffer.as_ptr().align_offset(BLOCK_LEN);
        let aligned = buffer.get_mut(start..)?.get_mut(..len)?;
        (&mut *aligned).write_vectored(parts).ok().filter(|copied| *copied == len)?;
        direct.write_at(aligned, offset).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::os_disk::OsFile;
    use crate::vfs::{VfsFile as _, write_whole};

    #[test]
    fn writes_of_any_length_and_alignment_replace_cached_pages() {
        let file = OsFile::new(tempfile::tempfile().unwrap()).unwrap();
        let mut expected = vec![0; 3 * LEN_MAX];
        file.write_all_at(&expected, 0).unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        for (offset, len) in [(0, LEN_MIN), (BLOCK_LEN, LEN_MIN + 5), (7, LEN_MAX), (BLOCK_LEN, 2 * LEN_MAX + 9)] {
            let data = &mut expected[offset..][..len];
            random.fill(data);
            let (head, rest) = data.split_at(101);
            write_whole(&file, &mut [IoSlice::new(head), IoSlice::new(rest)], offset as u64).unwrap();
            let mut found = vec![0; expected.len()];
            file.read_exact_at(&mut found, 0).unwrap();
            assert!(found == expected, "{len} bytes at {offset}");
        }
    }
}
