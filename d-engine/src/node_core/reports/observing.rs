//! What a node says about its whole cluster, and the problems that it notes for people who look at it.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_api::{ClusterObserver, ClusterView, NodeReport, NodeStatus};
use tokio::time::Instant;

use super::status::micros;
use crate::node_core::NodeCore;
use crate::util::sync::lock;

/// The members are not asked more often, however many look at them. A little less than a second, so that who looks once a second
/// always sees something new.
const SHARED_FOR: Duration = Duration::from_millis(900);
/// How long a slow member may delay the view; then the others are shown without its answer.
const PATIENCE: Duration = Duration::from_millis(300);
/// After this time a member that the leader does not hear is a problem.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The last view of the cluster, and what makes the next one.
#[derive(Default)]
pub(crate) struct Observed {
    observer: Option<ClusterObserver>,
    view: Option<(Instant, Arc<ClusterView>)>,
}

impl NodeCore {
    /// Everything that this node says about itself; never waits.
    pub(crate) fn node_report(&self) -> NodeReport {
        let mut report = NodeReport::new(self.status());
        let commits = self.work.commits.percentiles();
        report.names = self.names.clone();
        report.listeners = self.listeners.statuses();
        report.certificate_expires_at = super::listeners::first_expiry(&report.listeners);
        report.writes_total = Some(self.work.writes.get());
        report.reads_total = Some(self.machine.reads().iter().sum());
        report.commit_micros_p50 = commits.map(|(p50, _)| micros(p50));
        report.commit_micros_p99 = commits.map(|(_, p99)| micros(p99));
        (report.quota, report.cluster_quota) = (self.own_quota(), self.quota());
        report.app = self.app_report();
        report.events = self.view.events.list();
        report.leader_priority = Some(self.config.raft.leader_priority);
        self.add_maintenance(&mut report);
        // Otherwise the next leader could hand leadership straight back to this node.
        if !self.events.takes_calls() {
            report.status.failure.get_or_insert_with(|| format!("node {} is shutting down", self.id()));
        }
        report
    }

    /// The whole cluster, judged by what all members say now. Calls within a second share the answers.
    pub(crate) async fn cluster_view(self: &Arc<Self>) -> Arc<ClusterView> {
        let mut observed = self.observed.lock().await;
        if let Some((_, view)) = observed.view.as_ref().filter(|(at, _)| at.elapsed() < SHARED_FOR) {
            return Arc::clone(view);
        }
        let observer = observed.observer.get_or_insert_with(|| observer(self));
        let mut view = observer.look(PATIENCE).await;
        view.asked = Some(self.id());
        let view = Arc::new(view);
        observed.view = Some((Instant::now(), Arc::clone(&view)));
        view
    }

    /// Notes problems that have begun or ended since the last call.
    pub(crate) fn note_problems(&self) {
        let texts = lock(&self.problems).changes(&self.status());
        texts.into_iter().for_each(|text| self.view.events.note(text));
    }
}

/// Asks this node directly, and the other members as one node asks another.
pub(crate) fn observer(node: &Arc<NodeCore>) -> ClusterObserver {
    let own_address = node.config.advertised();
    let node = Arc::downgrade(node);
    ClusterObserver::new([own_address.clone()], move |member, address| {
        let (node, is_own) = (Weak::clone(&node), address == own_address);
        Box::pin(async move {
            let node = node.upgrade().ok_or("this node is shutting down")?;
            if is_own || member == node.id() {
                return Ok(node.node_report());
            }
            let address = node.transport.reached_at(member).unwrap_or(address);
            node.transport.ask_report(member, &address).await
        })
    })
}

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
    fn changes(&mut self, status: &NodeStatus) -> Vec<String> {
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
