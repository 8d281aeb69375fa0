//! Consistency checks, scrubs, repairs, the backup and leader priorities: the cluster view's notes, with advice.

use d_engine_net::{CheckVerdict, ClusterNote, ClusterView, NoteLevel};

use super::finding::Finding;

pub(super) fn judge(view: &ClusterView) -> impl Iterator<Item = Finding> {
    view.notes().into_iter().map(|ClusterNote { topic, level, nodes, text, .. }| match level {
        NoteLevel::Info => Finding::ok(topic, text).of(nodes),
        _ => with_advice(Finding::problem_if(level == NoteLevel::Problem, topic, text).of(nodes), view),
    })
}

fn with_advice(finding: Finding, view: &ClusterView) -> Finding {
    match finding.check {
        "consistency" => {
            let advice = match view.last_check().map(|check| check.verdict) {
                Some(CheckVerdict::Diverged) => {
                    "a replica that differs stops serving. With repair.automatic it repairs itself; otherwise restart \
                     it with that setting. Then check again:"
                }
                Some(CheckVerdict::NoMajority) => {
                    "no replica is repaired, because the correct state is unknown. Stop writing and keep a copy of \
                     every data directory; see docs/self-repair.md. To check again:"
                }
                Some(CheckVerdict::AnswersDiffer) => {
                    "make the state machine deterministic: it must not read a clock, use randomness or iterate over a \
                     hash map. To check again:"
                }
                _ => {
                    "a node is not checked if it was catching up, runs an older release, or has a state machine \
                     without a digest. To check again:"
                }
            };
            finding.expected("every replica is checked, and all are equal").advice(advice).next("d-engine verify")
        }
        "identity" => finding
            .expected("each member runs once, from the data directory that the membership records")
            .advice("never start a copy of a member's data directory; give a new node an empty one and its own ID"),
        "scrub" => finding.expected("all stored data can be read").advice("check the disk of that node"),
        "repair" => {
            finding.advice("the data is intact again; unless you know the cause, check that node's disk and memory")
        }
        "backup" => finding
            .expected("every voter runs the backup, and it is at most 5 minutes behind")
            .advice("check backup.url, the credentials and the connection to the store; uploads resume automatically"),
        "application" => finding
            .expected("the application's commands, queries, timers and migrations finish")
            .advice("deploy a build that fixes the cause, then retry or cancel the parked timers, which this lists:")
            .next("d-engine app timers"),
        "priority" => finding.advice("set raft.leader_priority above 0 on the nodes that should lead"),
        "settings" => finding
            .expected("the same value on every member")
            .advice("correct the configuration, and restart the affected nodes one at a time"),
        _ => finding,
    }
}
