//! Returning free heap memory to the operating system.

/// Asks the C library to return its free pages to the operating system. Call it after freeing a lot of memory: it takes time in
/// proportion to the amount returned, and other threads' allocations may wait meanwhile.
///
/// glibc otherwise keeps every free page below an allocation that is still in use, and reuses it only for threads of the same
/// arena. On other platforms this does nothing.
pub fn release_free_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        #[allow(unsafe_code, reason = "the standard library does not expose this call")]
        // SAFETY: this is glibc's signature. The function is thread-safe, accepts any argument and touches only free memory.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}
