//! Host name resolution in a static binary.

/// Makes a binary with glibc inside look names up by `/etc/hosts` and DNS alone.
///
/// It would otherwise load the modules that `/etc/nsswitch.conf` names from the machine that it runs on, and with them the machine's
/// own glibc: another version than the one inside may end the process. Call this before threads start.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code, reason = "the C library has no other way to choose these modules")]
pub(crate) fn use_built_in_lookup() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, modules: *const c_char) -> c_int;
    }
    for (database, modules) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
        // SAFETY: both are static strings that end with a zero, and no other thread looks anything up yet.
        unsafe { __nss_configure_lookup(database.as_ptr(), modules.as_ptr()) };
    }
}

/// The system's own lookup is right for every other binary.
#[cfg(not(all(target_env = "gnu", target_feature = "crt-static")))]
pub(crate) const fn use_built_in_lookup() {}
