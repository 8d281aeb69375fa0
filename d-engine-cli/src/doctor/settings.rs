//! Reports settings that can lead to a second cluster, and whose settings were compared. The cluster view's notes name those that differ.

use super::evidence::{Evidence, Examined};
use super::finding::{Finding, named};

const CHECK: &str = "settings";

pub(super) fn judge(evidence: &Evidence) -> Option<Finding> {
    // A node that is waiting to start reports no settings.
    let reporting = evidence.nodes.iter().filter(|node| !node.report.shared_settings.is_empty());
    let compared = Vec::from_iter(reporting.map(|node| node.node));
    if compared.len() < 2 {
        return None;
    }
    let agree = evidence.view.notes().iter().all(|note| note.topic != CHECK);
    agree.then(|| Finding::ok(CHECK, format!("the cluster-wide settings are the same on {}", named(&compared))))
}

/// Reports the members that still run with `cluster.new`.
pub(super) fn judge_new(evidence: &Evidence) -> Option<Finding> {
    let is_set = |node: &&Examined| node.report.shared_settings.iter().any(|(key, _)| key == "cluster.new");
    let nodes = Vec::from_iter(evidence.nodes.iter().filter(is_set).map(|node| node.node));
    (!nodes.is_empty()).then(|| {
        Finding::warning(CHECK, format!("cluster.new is still set on {}", named(&nodes)))
            .of(nodes)
            .expected("it is set only for the first start of a cluster")
            .advice("remove the key, or a node that loses its data can bootstrap a second cluster")
    })
}

/// Reports the seeds that belong to another cluster, and the other clusters that list a member.
pub(super) fn judge_other_clusters(evidence: &Evidence) -> impl Iterator<Item = Finding> {
    evidence.told().flat_map(|(node, told)| {
        let warn = |why: &String| Finding::warning(CHECK, format!("{}: {why}", named(&[node.node]))).of([node.node]);
        told.inspection.foreign_seeds.iter().map(warn)
    })
}
