//! Helpers that know nothing of consensus: files, clocks, threads, locks, queues.

pub(crate) mod clock;
pub(crate) mod combiner;
pub(crate) mod file_id;
pub(crate) mod fs;
#[cfg_attr(unix, path = "os/unix.rs")]
#[cfg_attr(windows, path = "os/windows.rs")]
pub(crate) mod os;
pub(crate) mod poll_once;
pub(crate) mod queue;
pub(crate) mod spans;
#[cfg(test)]
pub(crate) mod test_hooks;
pub(crate) mod threads;
pub(crate) mod trace;

pub(crate) use d_engine_core::sync;
