//! Delays lookups of host names in a process that preloads this library (`LD_PRELOAD`).
//!
//! The file that `CHAOS_SLOW_NAMES` names holds the delay of each lookup in milliseconds; without the file there is none. The
//! system's resolver then answers. Unlike a name server or a mounted file system this needs no privileges.
#![cfg(target_os = "linux")]
#![allow(unsafe_code, reason = "a function of the C library can be replaced in no other way")]

use std::ffi::{c_char, c_int, c_void};
use std::time::Duration;

type GetAddrInfo = unsafe extern "C" fn(*const c_char, *const c_char, *const c_void, *mut *mut c_void) -> c_int;

/// `RTLD_NEXT`: the function that would be called without this library.
const NEXT: *mut c_void = std::ptr::without_provenance_mut(usize::MAX);
/// `EAI_FAIL`.
const NO_ANSWER: c_int = -4;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, symbol: *const c_char) -> *mut c_void;
}

/// # Safety
/// As getaddrinfo(3): all arguments are passed on unchanged.
#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    node: *const c_char,
    service: *const c_char,
    hints: *const c_void,
    found: *mut *mut c_void,
) -> c_int {
    if let Some(delay) = delay() {
        std::thread::sleep(delay);
    }
    // SAFETY: the name ends with a zero, and the C library's function of this name has this type.
    let next = unsafe {
        let next = dlsym(NEXT, c"getaddrinfo".as_ptr());
        std::mem::transmute::<*mut c_void, Option<GetAddrInfo>>(next)
    };
    match next {
        // SAFETY: the caller upholds the contract of getaddrinfo(3).
        Some(next) => unsafe { next(node, service, hints, found) },
        None => NO_ANSWER,
    }
}

fn delay() -> Option<Duration> {
    let milliseconds = std::fs::read_to_string(std::env::var_os("CHAOS_SLOW_NAMES")?).ok()?;
    milliseconds.trim().parse().ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use std::net::ToSocketAddrs as _;
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_lookup_is_delayed_as_the_file_says_and_answered_by_the_system() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "60").unwrap();
        // SAFETY: this crate has no other test.
        unsafe { std::env::set_var("CHAOS_SLOW_NAMES", file.path()) };
        let since = Instant::now();
        let found: Vec<_> = "localhost:7".to_socket_addrs().unwrap().collect();
        assert!(since.elapsed() >= Duration::from_millis(60), "{:?}", since.elapsed());
        assert!(found.iter().all(|address| address.ip().is_loopback() && address.port() == 7), "{found:?}");
        drop(file);
        assert_eq!(delay(), None);
    }
}
