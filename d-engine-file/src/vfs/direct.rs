//! Large writes that bypass the page cache, which would allocate, copy and write back each of their pages.
//!
//! Such a write is no more durable than any other, and still needs an fsync.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{IoSlice, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use memmap2::{Advice, MmapMut};

/// The alignment of the offset and the length, which suits every common device.
const BLOCK_LEN: usize = 4096;
/// Shorter writes gain nothing.
const LEN_MIN: usize = 128 << 10;
/// The maximum length of one write: one huge page on x86-64.
const LEN_MAX: usize = 2 << 20;
const HUGE_PAGE_SETTING: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

thread_local! {
    static BUFFER: RefCell<Option<HugePage>> = const { RefCell::new(None) };
}

/// Physically contiguous memory, if the kernel can find it.
///
/// The device reads a direct write from the caller's memory. If that memory is scattered over small pages, a direct write is
/// slower than a buffered one on some virtual disks.
struct HugePage(MmapMut);

impl HugePage {
    /// Returns `None` if the system has no transparent huge pages, or has turned them off.
    fn new() -> Option<Self> {
        if fs::read_to_string(HUGE_PAGE_SETTING).ok()?.contains("[never]") {
            return None;
        }
        // A mapping of twice the size always contains an aligned huge page. The rest is never touched.
        let memory = MmapMut::map_anon(2 * LEN_MAX).ok()?;
        memory.advise(Advice::HugePage).ok()?;
        // open(2) forbids direct I/O from private memory during a fork, unless the child does not inherit that memory. A shared
        // mapping is allowed too, but by default gets no huge pages.
        memory.advise(Advice::DontFork).ok()?;
        Some(Self(memory))
    }

    fn first_bytes(&mut self, len: usize) -> Option<&mut [u8]> {
        let start = self.0.as_ptr().align_offset(LEN_MAX);
        self.0.get_mut(start..)?.get_mut(..len)
    }
}

/// Writes the start of `parts`, and returns its length.
///
/// After `None`, write them in the usual way, which also reports any error. Not every file system supports `O_DIRECT`, and not
/// every system has huge pages.
pub(super) fn write(file: &File, parts: &[IoSlice<'_>], offset: u64) -> Option<usize> {
    let len = parts.iter().map(|part| part.len()).sum::<usize>().min(LEN_MAX) / BLOCK_LEN * BLOCK_LEN;
    if len < LEN_MIN || !offset.is_multiple_of(BLOCK_LEN as u64) {
        return None;
    }
    BUFFER.with_borrow_mut(|buffer| {
        // A failure is not remembered, because a shortage of memory or descriptors can end.
        *buffer = buffer.take().or_else(HugePage::new);
        let aligned = buffer.as_mut()?.first_bytes(len)?;
        // Readers share the file's own descriptor, and their reads are not aligned.
        let flags = rustix::fs::OFlags::DIRECT.bits() as i32;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let direct = File::options().write(true).custom_flags(flags).open(path).ok()?;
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
    fn the_buffer_asks_for_one_whole_huge_page_that_no_child_inherits() {
        let is_offered = fs::read_to_string(HUGE_PAGE_SETTING).is_ok_and(|setting| !setting.contains("[never]"));
        let page = HugePage::new();
        assert_eq!(page.is_some(), is_offered);
        let Some(mut page) = page else {
            return eprintln!("NOT CHECKED: direct writes require transparent huge pages");
        };
        let address = page.first_bytes(LEN_MAX).unwrap().as_ptr().addr();
        assert!(address.is_multiple_of(LEN_MAX));

        let contains_buffer = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            Some((usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?).contains(&address))
        };
        let mappings = fs::read_to_string("/proc/self/smaps").unwrap();
        let mut mapping = mappings.lines().skip_while(|line| contains_buffer(line) != Some(true));
        let flags = mapping.find_map(|line| line.strip_prefix("VmFlags:")).unwrap();
        for expected in ["hg", "dc"] {
            assert!(flags.split(' ').any(|flag| flag == expected), "{flags}");
        }
    }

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
