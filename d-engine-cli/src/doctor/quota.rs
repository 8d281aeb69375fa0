//! Checks the nodes' memory quota.

use d_engine_net::Quota;

use super::evidence::Evidence;
use super::finding::Finding;

const CHECK: &str = "quota";

/// Returns `None` if no voter has a quota.
pub(super) fn judge(evidence: &Evidence) -> Option<Finding> {
    let quota = evidence.view.quota()?;
    if !quota.needs_attention() {
        return Some(Finding::ok(CHECK, quota));
    }
    let found = match quota.is_exceeded() {
        true => format!("{quota}; writes that add data are rejected"),
        false => quota.to_string(),
    };
    Some(
        Finding::problem_if(quota.is_exceeded(), CHECK, found)
            .of([quota.node])
            .expected(format!("less than {}% of the quota", Quota::WARNING_PERCENT))
            .advice(
                "delete keys, compact the history, raise the node's memory limit or limits.max_data_bytes, or store \
                 the data on disk (--engine redb or rocksdb). To see whether history is on:",
            )
            .next("d-engine history show"),
    )
}
