//! Handling of Ctrl-C, SIGTERM and SIGHUP.

use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

use super::failure::Failure;

static IS_CLAIMED: AtomicBool = AtomicBool::new(false);

/// Returns at Ctrl-C or SIGTERM.
pub(crate) async fn interrupted() {
    claim();
    next_signal().await;
}

/// Runs a command that Ctrl-C or SIGTERM ends with exit code 0.
pub(crate) async fn until_interrupted(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    tokio::select! {
        ended = command => ended,
        () = interrupted() => Ok(()),
    }
}

/// Records that the command handles the signals itself.
pub(crate) fn claim() {
    IS_CLAIMED.store(true, Ordering::Relaxed);
}

/// Ends a container's first process at a signal that its command does not handle. The kernel would ignore it.
pub(crate) fn exit_as_first_process() {
    if std::process::id() == 1
        && let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build()
    {
        std::thread::spawn(move || {
            let number = runtime.block_on(next_signal());
            if !IS_CLAIMED.load(Ordering::Relaxed) {
                std::process::exit(128 + number);
            }
        });
    }
}

/// Keeps a server running when its terminal closes, or a tool asks it to reload. tokio never removes the handler.
pub(crate) fn ignore_hangup() {
    #[cfg(unix)]
    drop(signal(SignalKind::hangup()));
}

/// Returns the number of the next SIGINT or SIGTERM.
async fn next_signal() -> i32 {
    #[cfg(unix)]
    if let Ok(mut terminate) = signal(SignalKind::terminate()) {
        tokio::select! {
            _ = terminate.recv() => return 15,
            Ok(()) = tokio::signal::ctrl_c() => return 2,
        }
    }
    // Without a handler, the signal ends the process.
    if tokio::signal::ctrl_c().await.is_ok() { 2 } else { std::future::pending().await }
}
