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
    if [Resource::Data, Resource::As].into_iter().any(|resource| getrlimit(resource).current.is_some()) {
        set(M_ARENA_MAX, 1);
        // They also count the holes in the heap. Small values split the hole that a large buffer leaves, so the next buffer would extend
        // the heap again. With a mapping of its own, a buffer leaves no hole.
        set(M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// Other allocators keep their defaults.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(crate) const fn configure() {}
