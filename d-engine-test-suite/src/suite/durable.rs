//! Holds a store that promises a durable state to the laws of durability.

use super::law::{Violation, Why};

pub(crate) const NOT_DURABLE: &str = "has_durable_state() is false";
pub(crate) const WHY: Why =
    Why("the node purges its log after a flush and keeps no snapshot, so it cannot rebuild what the store loses");

/// The prefixes of the laws that check a flush.
const LAWS: [&str; 6] =
    ["a_durable_state_is_", "flushed_", "what_is_flushed_", "kill_nine_", "crash_images_", "power_cut_"];

/// Fails if the builder exempts the store from any of those laws.
pub(crate) fn expect_no_exemption(
    is_volatile: bool,
    survives_power_loss: bool,
    known_failures: &[(&str, &str)],
) -> Result<(), Violation> {
    let expected = "has_durable_state() is true only if flushed data survives every crash";
    WHY.holds(expected, !is_volatile, "is_volatile() is true")?;
    WHY.holds(expected, survives_power_loss, "survives_power_loss() is false")?;
    match known_failures.iter().find(|(law, _)| LAWS.iter().any(|prefix| law.starts_with(prefix))) {
        Some((law, _)) => Err(WHY.violation(expected, format!("`{law}` is a known failure"))),
        None => Ok(()),
    }
}
