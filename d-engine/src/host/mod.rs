//! The machine that a node runs on, and the resources that this process uses.

pub(crate) mod data_fit;
#[cfg(feature = "server")]
mod inspect;
pub(crate) mod memory;

#[cfg(feature = "server")]
pub use inspect::inspect_host;
#[cfg(feature = "server")]
pub(crate) use inspect::look;

/// Counts the file descriptors of this process, on Linux.
pub(crate) fn files_open() -> Option<u64> {
    const DESCRIPTORS: &str = "/proc/self/fd";
    // Since Linux 6.2, the size is the number of entries. Listing them opens one more descriptor.
    match std::fs::metadata(DESCRIPTORS).ok()?.len() {
        0 => Some(std::fs::read_dir(DESCRIPTORS).ok()?.count().saturating_sub(1) as u64),
        count => Some(count),
    }
}
