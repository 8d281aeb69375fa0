//! The deadline that a client sets in the `grpc-timeout` header.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;
use tonic::codegen::http::HeaderMap;

/// A longer timeout is shortened to this, so that adding it to an instant cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// Returns the timeout of a request, if it has one.
///
/// # Errors
/// `InvalidArgument` if the header is malformed, and `DeadlineExceeded` if it is zero.
pub fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    match parse(value.as_bytes()) {
        Some(timeout) if timeout.is_zero() => Err(deadline_exceeded()),
        Some(timeout) => Ok(Some(timeout)),
        None => Err(Status::invalid_argument(format!(
            "invalid grpc-timeout: {}; use a whole number and a unit (H, M, S, m, u or n), such as 5S",
            value.as_bytes().escape_ascii()
        ))),
    }
}

/// The error of a request whose deadline has passed. Clients match this text, which is Go's.
pub fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

fn parse(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    // More than the 8 digits of the specification are harmless, and etcd's gateway accepts them.
    let count: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(count.saturating_mul(3_600)),
        b'M' => Duration::from_secs(count.saturating_mul(60)),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
    .map(|timeout| timeout.min(TIMEOUT_MAX))
}

/// When a call must end. A call that never waits allocates no timer.
#[derive(Default)]
pub(super) enum Deadline {
    #[default]
    Never,
    At(Instant),
    Waiting(Pin<Box<Sleep>>),
}

impl Deadline {
    pub(super) fn after(timeout: Option<Duration>) -> Self {
        timeout.map_or(Self::Never, |timeout| Self::At(Instant::now() + timeout))
    }

    /// Completes with the error of the call once the deadline has passed.
    pub(super) fn poll_passed(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if let Self::At(at) = *self {
            *self = Self::Waiting(Box::pin(sleep_until(at)));
        }
        match self {
            Self::Waiting(timer) => timer.as_mut().poll(context).map(|()| deadline_exceeded()),
            _ => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_a_number_and_a_unit() {
        let nanos = |text: &str| parse(text.as_bytes()).map(|timeout| timeout.as_nanos());
        let units = ["2n", "2u", "2m", "2S", "2M", "2H"].map(|text| nanos(text).unwrap());
        assert_eq!(units, [2, 2_000, 2_000_000, 2_000_000_000, 120_000_000_000, 7_200_000_000_000]);
        assert_eq!(nanos("5000000000n"), Some(5_000_000_000));
        assert_eq!(parse(b"18446744073709551615H"), Some(TIMEOUT_MAX));
        assert_eq!(["", "S", "5", "5s", "-5S", "1.5S"].map(nanos), [None; 6]);
    }
}
