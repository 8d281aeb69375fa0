//! Delays name lookups and fsyncs in a process that preloads this library (`LD_PRELOAD`).
//!
//! `CHAOS_SLOW_NAMES` and `CHAOS_SLOW_DISK` each name a file that holds the delay of every call in milliseconds; without the file
//! there is none. The C library then performs the call. Unlike a name server or a throttled device, this needs no privileges, and it
//! works with the binary of any version.
#![cfg(target_os = "linux")]
#![allow(unsafe_code, reason = "a function of the C library can be replaced in no other way")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::time::{Duration, Instant};

type GetAddrInfo = unsafe extern "C" fn(*const c_char, *const c_char, *const c_void, *mut *mut c_void) -> c_int;
type Fsync = extern "C" fn(c_int) -> c_int;

/// `RTLD_NEXT`: the function that would be called without this library.
const NEXT: *mut c_void = std::ptr::without_provenance_mut(usize::MAX);
/// `EAI_FAIL`.
const NO_ANSWER: c_int = -4;
/// How soon a delay in progress notices that it has been changed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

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
    wait("CHAOS_SLOW_NAMES");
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

#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    sync(c"fsync", file)
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    sync(c"fdatasync", file)
}

fn sync(function: &CStr, file: c_int) -> c_int {
    wait("CHAOS_SLOW_DISK");
    // SAFETY: the name ends with a zero, and both of the C library's functions have this type.
    let next = unsafe { std::mem::transmute::<*mut c_void, Option<Fsync>>(dlsym(NEXT, function.as_ptr())) };
    next.map_or(-1, |next| next(file))
}

/// Blocks until the delay in the file that `variable` names has passed.
fn wait(variable: &str) {
    let began = Instant::now();
    while let Some(left) = delay(variable).and_then(|delay| delay.checked_sub(began.elapsed())) {
        std::thread::sleep(left.min(POLL_INTERVAL));
    }
}

fn delay(variable: &str) -> Option<Duration> {
    let milliseconds = std::fs::read_to_string(std::env::var_os(variable)?).ok()?;
    milliseconds.trim().parse().ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use std::net::ToSocketAddrs as _;

    use super::*;

    #[test]
    fn calls_are_delayed_as_the_file_says_and_performed_by_the_system() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "60").unwrap();
        for variable in ["CHAOS_SLOW_NAMES", "CHAOS_SLOW_DISK"] {
            // SAFETY: this crate has no other test.
            unsafe { std::env::set_var(variable, file.path()) };
        }
        let since = Instant::now();
        let found: Vec<_> = "localhost:7".to_socket_addrs().unwrap().collect();
        assert!(found.iter().all(|address| address.ip().is_loopback() && address.port() == 7), "{found:?}");
        file.as_file().sync_all().unwrap();
        file.as_file().sync_data().unwrap();
        assert!(since.elapsed() >= Duration::from_millis(3 * 60), "{:?}", since.elapsed());

        std::fs::write(file.path(), u64::MAX.to_string()).unwrap();
        let stalled = std::thread::spawn(|| fsync(-1));
        std::thread::sleep(POLL_INTERVAL * 3);
        assert!(!stalled.is_finished());
        drop(file);
        assert_eq!(stalled.join().unwrap(), -1, "the stall ends with the file, and the system rejects the descriptor");
    }
}
