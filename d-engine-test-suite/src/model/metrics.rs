//! Checks the metrics that a store reports.

use d_engine_core::StoreMetric;

use super::Checked;
use crate::suite::law::Why;

const WHY: Why = Why("the node exports a store's metrics to Prometheus");

pub(crate) fn check(metrics: &[StoreMetric]) -> Checked {
    for (at, StoreMetric { name, .. }) in metrics.iter().enumerate() {
        let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && metrics[..at].iter().all(|other| other.name != *name);
        WHY.holds(
            "store_metrics() has distinct names of letters, digits and underscores",
            is_valid,
            (*name).to_owned(),
        )?;
    }
    Ok(())
}
