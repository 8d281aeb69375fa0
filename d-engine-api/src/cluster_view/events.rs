//! Merges the nodes' recent events into one list for the cluster.

use std::cmp::Reverse;

use super::{NodeAnswer, NodeEvent};

/// Events of a cluster that are shown, at most.
const EVENTS_MAX: usize = 50;

/// The events of every node that has answered, the newest first. What several nodes have seen stands there once, at the time of the
/// first that saw it: one that was restarted since, or cut off, notices later.
pub(super) fn merged(answers: &[NodeAnswer]) -> Vec<NodeEvent> {
    let reports = answers.iter().filter_map(|answer| answer.report.as_ref().ok());
    let mut events: Vec<&NodeEvent> = reports.flat_map(|report| &report.events).collect();
    events.sort_by_key(|event| event.at_ms);
    let mut merged: Vec<NodeEvent> = Vec::new();
    for event in events {
        // One node may also have been asked at two addresses.
        let is_known = |seen: &NodeEvent| {
            let is_common = event.common_at.is_some() && seen.common_at == event.common_at;
            seen.text == event.text && (is_common || seen.at_ms == event.at_ms)
        };
        if !merged.iter().any(is_known) {
            merged.push(event.clone());
        }
    }
    merged.sort_by_key(|event| Reverse(event.at_ms));
    merged.truncate(EVENTS_MAX);
    merged
}
