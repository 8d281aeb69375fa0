//! Checks that nodes take snapshots, without which the log grows until the disk is full.

use super::evidence::{Evidence, Examined, Told};
use super::finding::{Finding, named};
use super::text::bytes;

const CHECK: &str = "snapshots";
/// How much longer than usual a log may be.
const LONG: u64 = 4;

pub(super) fn judge(evidence: &Evidence) -> Vec<Finding> {
    let mut findings: Vec<Finding> = evidence.told().filter_map(|(node, told)| overdue(node, told)).collect();
    if findings.is_empty() && evidence.told().next().is_some() {
        findings.push(Finding::ok(CHECK, "no node is overdue for a snapshot"));
    }
    findings
}

fn overdue(node: &Examined, told: &Told) -> Option<Finding> {
    let (status, inspection) = (&node.report.status, &told.inspection);
    let name = named(&[node.node]);
    let since = status.applied.saturating_sub(status.snapshot.unwrap_or(0));
    let directory = |holds: &str| inspection.host.directories.iter().find(|directory| directory.holds == holds);
    let log = directory("log").map_or(0, |log| log.used);
    // One is due once the log has grown by this, or by the size of the last snapshot.
    let usual = inspection.settings.snapshot_bytes.max(directory("snapshots").map_or(0, |snapshots| snapshots.used));
    let (found, expected) = if let Some(why) = &inspection.snapshot_failure {
        (
            format!("the last snapshot on {name} has failed or stalled: {why}"),
            "a successful snapshot each time the log reaches the snapshot threshold".to_owned(),
        )
    } else if since > inspection.settings.snapshot_entries.saturating_mul(2) {
        let every = inspection.settings.snapshot_entries;
        (
            format!("{name} has applied {since} entries since its last snapshot"),
            format!("a snapshot every {every} entries (snapshot.entries)"),
        )
    } else if log > usual.saturating_mul(LONG) {
        let found = format!("the Raft log on {name} has grown to {}", bytes(log));
        (
            found,
            format!(
                "about {}; older entries may have been retained for a member that is down or far behind",
                bytes(usual)
            ),
        )
    } else {
        return None;
    };
    Some(
        Finding::warning(CHECK, found)
            .of([node.node])
            .expected(expected)
            .advice(
                "without snapshots, the log grows until the disk is full. To take a snapshot now, or to see why \
                snapshots fail:",
            )
            .next(format!("d-engine snapshot make --endpoints {}", address_of(node))),
    )
}

/// Where the other members look for a node.
fn address_of(node: &Examined) -> &str {
    let members = &node.report.status.members;
    members.iter().find(|member| member.node == node.node).map_or("HOST:PORT", |member| &member.address)
}
