//! Notices that the file has grown during a view. redb reuses no page that was freed after its oldest open read transaction began.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::directory::Directory;

const GROWTH_BYTES_MIN: u64 = 4 << 20;

#[derive(Default)]
pub(crate) struct Bloat {
    file_bytes: AtomicU64,
    has_room: AtomicBool,
    has_grown: AtomicBool,
}

impl Bloat {
    /// Follows each commit, so that a view needs no system call.
    pub(crate) fn measure(&self, directory: &Directory) {
        let Ok(bytes) = directory.store_bytes() else { return };
        self.file_bytes.store(bytes, Relaxed);
        self.has_room.store(directory.has_spare_room(bytes), Relaxed);
    }

    pub(crate) fn watch<T>(&self, view: impl FnOnce() -> T) -> T {
        let before = self.file_bytes.load(Relaxed);
        let result = view();
        if self.file_bytes.load(Relaxed) >= before + GROWTH_BYTES_MIN {
            self.has_grown.store(true, Relaxed);
        }
        result
    }

    /// The pages are reusable again, so a copy is not worth a shortage of disk space.
    pub(crate) fn is_reclaimable(&self) -> bool {
        self.has_grown.load(Relaxed) && self.has_room.load(Relaxed)
    }

    pub(crate) fn clear(&self) {
        self.has_grown.store(false, Relaxed);
    }
}
