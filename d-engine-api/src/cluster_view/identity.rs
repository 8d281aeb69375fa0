//! Reports processes that use a member's id without being that member.

use super::{ClusterNote, ClusterView, NoteLevel};
use crate::FailureKind;

impl ClusterView {
    /// Returns one problem for each node id that a duplicate or a superseded data directory uses.
    #[doc(hidden)]
    pub fn identity_notes(&self) -> Vec<ClusterNote> {
        let reports = || self.nodes.iter().flat_map(|node| &node.report).filter(|it| it.status.cluster == self.cluster);
        let refused = reports().flat_map(|report| &report.duplicates).map(|found| (found.node, found.to_string()));
        let stopped = reports()
            .filter(|report| matches!(report.failure_kind, Some(FailureKind::Superseded | FailureKind::Duplicate)))
            .filter_map(|report| Some((report.status.node, report.status.failure.clone()?)));
        let mut found: Vec<_> = refused.chain(stopped).collect();
        found.sort_by_key(|(node, _)| *node);
        found.dedup_by_key(|(node, _)| *node);
        found.into_iter().map(|(node, text)| ClusterNote::new("identity", NoteLevel::Problem, &[node], text)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DuplicateReport;
    use crate::cluster_view::tests::led;

    #[test]
    fn a_duplicate_is_one_problem_however_many_nodes_report_it_and_so_is_a_superseded_member() {
        let mut answers = led();
        assert_eq!(ClusterView::of(&answers).identity_notes(), []);
        let duplicate = DuplicateReport { node: 3, address: "a:1".into(), refused_address: "b:1".into() };
        for report in answers.iter_mut().flat_map(|answer| &mut answer.report) {
            report.duplicates.push(duplicate.clone());
            if report.status.node == 2 {
                (report.status.failure, report.failure_kind) = (Some("why".into()), Some(FailureKind::Superseded));
            }
        }
        let notes = ClusterView::of(&answers).notes();
        let found: Vec<_> = notes.into_iter().map(|note| (note.level, note.nodes, note.text)).collect();
        let problem = |node, text| (NoteLevel::Problem, vec![node], text);
        assert_eq!(found, [problem(2, "why".to_owned()), problem(3, duplicate.to_string())]);
    }
}
