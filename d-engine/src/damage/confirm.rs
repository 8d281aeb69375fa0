//! Tells damage from a passing fault: a read must fail again after a pause.

use std::time::{Duration, Instant};

use d_engine_core::{Error, Result};

use super::is_damage;

/// The time between two attempts. A wrong checksum that is still wrong after this long counts as damage.
pub(crate) const REREAD_INTERVAL: Duration = Duration::from_millis(500);
/// How long a device must keep failing. A controller reset or the failover of a network volume takes several seconds.
const DEVICE_PATIENCE: Duration = Duration::from_secs(10);

/// Calls `read` until it succeeds, fails for another reason than damage, or has failed for long enough. Blocks.
pub(crate) fn read_patiently<T>(is_over: impl Fn() -> bool, mut read: impl FnMut() -> Result<T>) -> Result<T> {
    let mut since = None;
    loop {
        match read() {
            Err(error) if is_damage(&error) && !is_over() => {
                let since = since.get_or_insert_with(|| {
                    tracing::warn!(%error, "a read has failed; retrying");
                    Instant::now()
                });
                if since.elapsed() >= patience(&error) {
                    return Err(error);
                }
                std::thread::sleep(REREAD_INTERVAL);
            }
            read => return read,
        }
    }
}

/// For how long `error` must recur to count as damage.
pub(crate) fn patience(error: &Error) -> Duration {
    match error {
        Error::Io { source, .. } if source.raw_os_error().is_some() => DEVICE_PATIENCE,
        _ => REREAD_INTERVAL,
    }
}
