//! Delays the fsyncs of child processes with a seccomp filter, which needs no privileges and leaves all other system calls alone.
//!
//! A preloaded library would miss the fsyncs of a Go program, and a tracer slows a busy server by a third.
#![allow(unsafe_code, reason = "no safe wrapper of seccomp's notifications works without a C library")]

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

/// Runs `start`, and delays each fsync of the processes that it starts.
pub(super) fn delayed<T: Send>(delay: Duration, start: impl FnOnce() -> T + Send) -> io::Result<T> {
    // A filter applies to its thread for good, and to the threads and processes that this thread starts.
    let filtered = || install_filter().map(|listener| (listener, start()));
    let started = thread::scope(|scope| scope.spawn(filtered).join());
    let (listener, result) = started.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    let (receiving, (sender, blocked)) = (Arc::new(listener), channel::<(Instant, u64)>());
    let resuming = Arc::clone(&receiving);
    thread::spawn(move || {
        while let Some(call) = next_call(&receiving)
            && sender.send((Instant::now() + delay, call)).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, call) in blocked {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            resume(&resuming, call);
        }
    });
    Ok(result)
}

/// Blocks each fsync of this thread until it is resumed through the returned descriptor.
#[allow(clippy::cast_possible_truncation, reason = "opcodes, system call numbers and descriptors are small")]
fn install_filter() -> io::Result<OwnedFd> {
    let instruction = |code: u32, k: u32, jt: u8| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let skip_if = |call: libc::c_long, skipped| instruction(libc::BPF_JMP | libc::BPF_JEQ, call as u32, skipped);
    let mut filter = [
        // The number of the system call is at offset 0.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        skip_if(libc::SYS_fsync, 2),
        skip_if(libc::SYS_fdatasync, 1),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // Without `SPEC_ALLOW`, some kernels slow a filtered process with mitigations of speculative execution.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    let (on, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: `program` and `filter` outlive the call, which returns a new descriptor or -1.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, on, unused, unused, unused);
        match libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) {
            -1 => Err(io::Error::last_os_error()),
            listener => Ok(OwnedFd::from_raw_fd(listener as RawFd)),
        }
    }
}

/// Waits for a blocked fsync and returns its id. Returns `None` once all filtered processes have exited.
fn next_call(listener: &OwnedFd) -> Option<u64> {
    loop {
        let mut ready = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: both calls get a pointer to a value of the type that they expect, and zeros are a valid `seccomp_notif`.
        unsafe {
            libc::poll(&raw mut ready, 1, -1);
            if ready.revents & libc::POLLHUP != 0 {
                return None;
            }
            let mut call: libc::seccomp_notif = std::mem::zeroed();
            // This fails if a signal has interrupted the fsync.
            if libc::ioctl(ready.fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) == 0 {
                return Some(call.id);
            }
        }
    }
}

/// Lets the kernel perform a blocked fsync. Does nothing if its process has been killed.
#[allow(clippy::cast_possible_truncation, reason = "the flag is 1")]
fn resume(listener: &OwnedFd, id: u64) {
    let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
    let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
    // SAFETY: the request expects a pointer to a value of this type.
    unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn both_kinds_of_fsync_are_delayed_and_then_performed() {
        let (file, delay) = (tempfile::NamedTempFile::new().unwrap(), Duration::from_millis(200));
        for conversion in ["conv=fsync", "conv=fdatasync"] {
            let mut command = Command::new("dd");
            command.args(["if=/dev/zero", "count=1", "status=none", conversion]);
            command.arg(format!("of={}", file.path().display()));
            let started = Instant::now();
            assert!(delayed(delay, || command.spawn()).unwrap().unwrap().wait().unwrap().success());
            assert!(started.elapsed() >= delay, "{conversion}");
        }
    }
}
