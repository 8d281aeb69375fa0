//! A node stops if its leader lacks entries that it has committed, and only then.

use d_engine_core::LogId;
use d_engine_raft::{Answer, Body, Input, Lineage, Role, SnapshotTask, TermStart};

use super::node::*;

fn start(term: u64, prev: LogId) -> TermStart {
    TermStart { term, prev, nonce: term }
}

fn lineage(committed: LogId, terms: &[TermStart]) -> Lineage {
    Lineage { committed, terms: terms.into() }
}

fn announcement(committed: LogId, terms: &[TermStart]) -> Body {
    Body::Lineage { cluster: CLUSTER, lineage: lineage(committed, terms) }
}

/// A node that has purged its log up to entry 4.20. Term 4 began after entry 2.10.
fn purged() -> Node {
    let mut node = Node::behind_snapshot(id(4, 20), &voters(3), &[]);
    node.input(Input::RecordedLineage(lineage(id(4, 20), &[start(4, id(2, 10))])));
    node
}

#[test]
fn entries_before_the_purge_boundary_and_after_the_log_reveal_a_leader_that_sends_no_lineage() {
    for (message, stops) in [
        (append(id(2, 8), &[5], 0), true),
        (append(id(5, 20), &[], 0), true),
        (append(id(3, 30), &[], 0), true),
        (append(id(2, 10), &[4, 4], 0), false),
        (append(id(5, 30), &[], 0), false),
    ] {
        let mut node = purged();
        let out = node.store(2, 5, message.clone());
        assert_eq!((node.role() == Role::Failed, out.outcomes().is_empty()), (stops, stops), "{message:?}");
    }
}

#[test]
fn a_lineage_stops_the_node_only_if_it_excludes_a_committed_entry() {
    let own = start(4, id(2, 10));
    for (case, term, body, stops) in [
        ("a successor", 5, announcement(id(5, 90), &[own, start(5, id(4, 20))]), false),
        ("a delayed message", 4, announcement(id(2, 3), &[own]), false),
        ("unknown terms", 9, announcement(id(9, 90), &[start(9, id(8, 80))]), false),
        ("a deposed leader", 3, announcement(id(2, 10), &[start(3, id(2, 30))]), false),
        ("another cluster", 5, Body::Lineage { cluster: 9, lineage: lineage(id(5, 2), &[]) }, false),
        ("a log that has grown past the node's", 5, announcement(id(5, 90), &[own, start(5, id(4, 19))]), true),
        ("a skipped term", 5, announcement(id(5, 90), &[start(5, id(2, 25))]), true),
        ("a reused term", 4, announcement(id(4, 90), &[TermStart { nonce: 0, ..own }]), true),
        ("commits in an earlier term", 3, announcement(id(3, 90), &[start(3, id(2, 10))]), true),
        ("a shorter history in an earlier term", 3, announcement(id(3, 12), &[start(3, id(2, 10))]), true),
    ] {
        let mut node = purged();
        node.hear(2, term, body);
        assert_eq!(node.role() == Role::Failed, stops, "{case}");
    }
}

#[test]
fn a_recorded_commit_protects_entries_that_a_crash_has_left_unapplied() {
    for (recorded, stops) in [(id(2, 3), true), (id(2, 2), false), (id(2, 4), false)] {
        let mut node = Node::with_log(3, &[2, 2]);
        node.input(Input::RecordedLineage(lineage(recorded, &[])));
        node.store(2, 3, append(id(2, 2), &[3], 0));
        assert_eq!((node.role() == Role::Failed, node.status().last == id(2, 3)), (stops, stops), "{recorded}");
    }
}

#[test]
fn only_terms_with_applied_entries_are_recorded() {
    let mut node = purged();
    let overwritten = start(5, id(4, 20));
    let committed = start(6, id(4, 20));
    node.hear(2, 5, announcement(id(4, 20), &[overwritten]));
    node.store(2, 5, append(id(4, 20), &[5], 20));
    node.hear(3, 6, announcement(id(4, 20), &[committed]));
    node.store(3, 6, append(id(4, 20), &[6], 21));
    assert_eq!(node.status().lineage, purged().status().lineage);
    node.input(Input::Applied { index: 21 });
    assert_eq!(node.status().lineage, Some(lineage(id(6, 21), &[start(4, id(2, 10)), committed])));
}

#[test]
fn a_conflicting_snapshot_is_discarded() {
    let mut node = purged();
    let last_included = id(3, 30);
    let out = node.input(Input::SnapshotReceived { from: 2, term: 5, last_included, membership: voters(3) });
    assert_eq!((out.snapshots(), node.role()), (vec![SnapshotTask::Discard { last_included }], Role::Failed));
}

#[test]
fn a_read_waits_until_the_state_is_known_to_be_part_of_the_leaders_history() {
    let mut node = purged();
    node.store(2, 4, append(id(2, 10), &[], 0));
    let asked = node.input(Input::Read { id: 1, by_lease: false });
    let [(_, &Body::ReadIndex { nonce, counter })] = asked.messages()[..] else { panic!("{asked:?}") };
    let response = Body::ReadIndexReply { nonce, counter, index: Some(20) };
    assert!(node.hear(2, 4, response.clone()).answers().is_empty());
    node.store(2, 4, append(id(4, 20), &[], 20));
    assert_eq!(node.hear(2, 4, response).answers(), [&Answer::ReadReady { id: 1, index: 20 }]);
}
