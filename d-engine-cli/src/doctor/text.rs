//! Human-readable sizes and durations.

use std::time::Duration;

use indicatif::{HumanBytes, HumanDuration};

/// Microseconds as milliseconds.
pub(super) fn milliseconds(micros: f64) -> String {
    let milliseconds = micros / 1e3;
    if milliseconds < 10.0 { format!("{milliseconds:.1} ms") } else { format!("{milliseconds:.0} ms") }
}

/// Bytes in their unit, such as `79.12 GiB`.
pub(super) fn bytes(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}

/// A long time in its unit, such as `9 days`.
pub(super) fn duration(seconds: u64) -> String {
    HumanDuration(Duration::from_secs(seconds)).to_string()
}
