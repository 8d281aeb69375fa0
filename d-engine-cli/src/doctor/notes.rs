//! Consistency checks, scrubs, repairs, the backup and leader priorities: the cluster view's notes, with advice.

use d_engine_net::{CheckVerdict, ClusterNote, ClusterView, NoteLevel};

use super::finding::{Finding, Verdict};
use crate::common::input::quoted;

pub(super) fn judge(view: &ClusterView) -> impl Iterator<Item = Finding> {
    let notes = view.notes();
    let is_unscrubbed = view.cluster != 0 && notes.iter().all(|note| note.topic != "scrub");
    let findings = notes.into_iter().map(|ClusterNote { topic, level, nodes, text, is_unchecked, .. }| match level {
        NoteLevel::Info if is_unchecked => Finding::unknown(topic, text).of(nodes),
        NoteLevel::Info => Finding::ok(topic, text).of(nodes),
        _ => with_advice(Finding::problem_if(level == NoteLevel::Problem, topic, text).of(nodes), view),
    });
    findings.chain(is_unscrubbed.then(|| Finding::unknown("scrub", "no scrub has finished since the nodes started")))
}

fn with_advice(finding: Finding, view: &ClusterView) -> Finding {
    match finding.check {
        "consistency" => {
            let advice = match view.last_check().map(|check| check.verdict) {
                Some(CheckVerdict::Diverged) => {
                    "a replica that differs stops serving. If it does not repair itself, its log says what it needs. \
                     Then check again:"
                }
                Some(CheckVerdict::NoMajority) => {
                    "no replica is repaired, because the correct state is unknown. Stop writing and keep a copy of \
                     every data directory; see docs/self-repair.md. To check again:"
                }
                Some(CheckVerdict::VersionsDiffer) => {
                    "no replica is repaired, because a majority is no evidence between versions. Stop writing and keep a \
                     copy of every data directory; see docs/self-repair.md. To check again:"
                }
                Some(CheckVerdict::AnswersDiffer) => {
                    "make the state machine deterministic: it must not read a clock, use randomness or iterate over a \
                     hash map. To check again:"
                }
                _ => {
                    "a node is not checked if it was catching up, or has a state machine \
                     without a digest. To check again:"
                }
            };
            finding.expected("every replica is checked, and all are equal").advice(advice).next("d-engine verify")
        }
        "identity" => finding
            .expected("each member runs once, from the data directory that the membership records")
            .advice("never start a copy of a member's data directory; give a new node an empty one and its own ID"),
        "scrub" => finding.expected("all stored data can be read").advice("check the storage of that node"),
        "repair" => {
            finding.advice("the data is intact again; unless you know the cause, check that node's disk and memory")
        }
        "backup" => with_backup_advice(finding, view),
        "application" => finding
            .expected("the application's commands, queries, timers and migrations finish")
            .advice("deploy a build that fixes the cause, then retry or cancel the parked timers, which this lists:")
            .next("d-engine app timers"),
        "state machine" => finding
            .expected("the same version on every member, except during an upgrade")
            .advice("finish the upgrade; the commands of a new version are refused until every member runs it"),
        "priority" => finding.advice("set raft.leader_priority above 0 on the nodes that should lead"),
        "settings" => finding
            .expected("the same value on every member")
            .advice("correct the configuration, and restart the affected nodes one at a time"),
        _ => finding,
    }
}

fn with_backup_advice(finding: Finding, view: &ClusterView) -> Finding {
    let backup = match finding.nodes.first() {
        None => view.backup(),
        Some(id) => view
            .nodes
            .iter()
            .filter(|node| node.node == Some(*id))
            .find_map(|node| node.report.as_ref().ok()?.backup.as_ref()),
    };
    let finding = finding.expected("every voter runs the backup, and it is at most 5 minutes behind");
    match backup {
        Some(backup)
            if finding.nodes.is_empty() && finding.verdict == Verdict::Warning && backup.unchecked_base.is_some() =>
        {
            finding
                .expected("a consistency check confirms each base")
                .advice("once checks are on and `d-engine verify` succeeds, request a new base:")
                .next(format!("d-engine backup base {}", quoted(&backup.url)))
        }
        Some(backup) if backup.needs_operator => finding
            .advice("retries cannot help; correct backup.url or backup.key_file, and restart the nodes one at a time"),
        Some(backup) if backup.error.is_some() => {
            finding.advice("remove the cause that the node reports; it keeps retrying")
        }
        _ if finding.nodes.is_empty() => {
            finding.advice("check that the leader has backup.url, and that its connection to the store keeps up")
        }
        _ => finding.advice("set the same backup.url on every member, and restart the affected nodes one at a time"),
    }
}
