//! Turns changes in a node's status into events for `top` and the web UI.

use std::collections::BTreeSet;
use std::time::Duration;

use d_engine_api::NodeStatus;
use tokio::time::Instant;

/// A member that is silent for longer than this is reported.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The problems that were noted last.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    own: Option<String>,
    /// Since when this node leads.
    leads_since: Option<Instant>,
    /// Members that this node, as the leader, does not hear.
    silent: BTreeSet<u64>,
}

impl Problems {
    /// What has changed, in plain words.
    pub(crate) fn changes(&mut self, status: &NodeStatus) -> Vec<String> {
        let mut texts = Vec::new();
        let node = status.node;
        // Figures in a text may change all the time.
        let kind = |why: &Option<String>| why.as_ref().map(|why| why.replace(|digit: char| digit.is_ascii_digit(), ""));
        if kind(&self.own) != kind(&status.failure) {
            texts.push(match &status.failure {
                Some(why) => format!("node {node} has a problem: {why}"),
                None => format!("node {node} has recovered"),
            });
            self.own.clone_from(&status.failure);
        }
        if status.leader != Some(node) {
            (self.leads_since, self.silent) = (None, BTreeSet::new());
            return texts;
        }
        let leads_for = self.leads_since.get_or_insert_with(Instant::now).elapsed();
        for member in status.members.iter().filter(|member| member.node != node) {
            let silent_for = member.silent_for_ms.map_or(leads_for, Duration::from_millis);
            if silent_for > SILENCE_MAX && self.silent.insert(member.node) {
                texts.push(format!("node {} is not responding", member.node));
            } else if silent_for <= SILENCE_MAX && self.silent.remove(&member.node) {
                texts.push(format!("node {} is responding again", member.node));
            }
        }
        self.silent.retain(|silent| status.members.iter().any(|member| member.node == *silent));
        texts
    }
}

#[cfg(test)]
mod tests {
    use d_engine_api::MemberStatus;

    use super::*;

    #[test]
    fn a_problem_and_its_end_are_noted_once() {
        let mut problems = Problems::default();
        let failed = |why: &str| NodeStatus { node: 1, failure: Some(why.to_owned()), ..NodeStatus::default() };
        assert_eq!(problems.changes(&failed("no space: 12 bytes")), ["node 1 has a problem: no space: 12 bytes"]);
        assert!(problems.changes(&failed("no space: 7 bytes")).is_empty());
        assert_eq!(problems.changes(&failed("it was removed")), ["node 1 has a problem: it was removed"]);
        let sound = NodeStatus { node: 1, ..NodeStatus::default() };
        assert_eq!(problems.changes(&sound), ["node 1 has recovered"]);
        assert!(problems.changes(&sound).is_empty());
    }

    #[test]
    fn the_leader_notes_who_is_silent_and_who_is_back() {
        let mut problems = Problems::default();
        let mut hears = |silent_for_ms| {
            let member = |node| MemberStatus { node, silent_for_ms, ..MemberStatus::default() };
            let members = vec![member(1), member(2)];
            problems.changes(&NodeStatus { node: 1, leader: Some(1), members, ..NodeStatus::default() })
        };
        assert!(hears(None).is_empty(), "it has only just begun to lead");
        assert_eq!(hears(Some(6_000)), ["node 2 is not responding"]);
        assert!(hears(Some(7_000)).is_empty());
        assert_eq!(hears(Some(10)), ["node 2 is responding again"]);
    }
}
