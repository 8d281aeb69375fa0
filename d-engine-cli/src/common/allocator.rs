//! Configures glibc's allocator so that freed memory can be reused or returned.

/// Call this before any thread starts. It does nothing if `GLIBC_TUNABLES` configures the allocator.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "the standard library does not expose the allocator's settings")]
pub(crate) fn configure() {
    use std::ffi::c_int;

    use rustix::process::{Resource, getrlimit};

    const M_TRIM_THRESHOLD: c_int = -1;
    const M_MMAP_THRESHOLD: c_int = -3;
    const M_ARENA_MAX: c_int = -8;
    unsafe extern "C" {
        fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }
    if std::env::var("GLIBC_TUNABLES").is_ok_and(|tunables| tunables.contains("glibc.malloc.")) {
        return;
    }
    // SAFETY: mallopt validates its arguments, and no other thread is allocating yet.
    let set = |parameter, value| unsafe { mallopt(parameter, value) };
    // By default these grow with the largest buffer ever freed, until each arena keeps up to 64 MiB that no trim returns.
    set(M_MMAP_THRESHOLD, 4 << 20);
    set(M_TRIM_THRESHOLD, 4 << 20);
    // These limits count mapped memory, including free memory that only the threads of one arena can reuse.
    if let Some(limit) = [Resource::Data, Resource::As].into_iter().filter_map(|kind| getrlimit(kind).current).min() {
        set(M_ARENA_MAX, 1);
        set(M_MMAP_THRESHOLD, mmap_threshold(limit));
    }
}

/// Returns the size from which a buffer gets its own mapping under a resource limit.
///
/// The limit also counts the holes in the heap. Small values split the hole that a large buffer leaves, so the next buffer would extend
/// the heap again. A mapping leaves no hole, but costs page faults each time, so the threshold rises with the limit.
///
/// Under a limit of 256 MiB, puts of 256 KiB take 1.4 times as much CPU time as with a threshold of 4 MiB, and gets 1.7 times (three nodes
/// under `d-engine bench --value-size 262144` at a fixed `--rate`; medians of five runs).
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn mmap_threshold(limit_bytes: u64) -> std::ffi::c_int {
    (limit_bytes / 2048).clamp(128 << 10, 4 << 20) as std::ffi::c_int
}

/// Other allocators keep their defaults.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(crate) const fn configure() {}

#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_limit_pays_for_many_mappings() {
        let kib = [96, 256, 1024, 8192, 1 << 40].map(|mib: u64| mmap_threshold(mib << 20) >> 10);
        assert_eq!(kib, [128, 128, 512, 4096, 4096]);
    }
}
