//! Learners, feature levels and leadership transfer on the smallest cluster.

use bytes::Bytes;
use d_engine_raft::{Change, Input, Role};

use crate::common::{Cluster, incarnation};

fn change(cluster: &mut Cluster, id: u64, change: Change) {
    let leader = cluster.leader();
    cluster.event(leader, Input::ChangeMembership { id, base: None, change });
    for _ in 0..30 {
        cluster.tick();
    }
}

fn learner(node: u64) -> Change {
    Change::AddLearner { node, incarnation: incarnation(node), address: format!("n{node}:1") }
}

fn voters(cluster: &mut Cluster) -> Vec<u64> {
    let leader = cluster.leader();
    cluster.nodes[&leader].status(cluster.now).membership.voters().collect()
}

#[test]
fn leadership_is_handed_over_without_an_election_timeout() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let to = 1 + leader % 3;
    let before = cluster.now;
    cluster.event(leader, Input::Transfer { id: 1, to });
    assert_eq!(cluster.done, [1]);
    assert_eq!(cluster.now, before);
    assert_eq!(cluster.nodes[&to].status(cluster.now).role, Role::Leader);
}

/// Snapshots what the leader has applied, and purges its log.
fn snapshot(cluster: &mut Cluster, leader: u64) {
    let status = cluster.nodes[&leader].status(cluster.now);
    assert_eq!(status.applied, status.last.index);
    cluster.snapshots.insert(leader, status.last);
    cluster.event(leader, Input::SnapshotMade { last_included: status.last });
    assert_eq!(cluster.nodes[&leader].status(cluster.now).purged, status.last);
}

#[test]
fn a_fully_purged_leader_brings_a_new_learner_up_without_a_write() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.leader();
    for id in 0..10 {
        cluster.event(leader, Input::Propose { id, command: Bytes::from(vec![id as u8]) });
    }
    cluster.event(leader, Input::ChangeMembership { id: 11, base: None, change: learner(2) });
    snapshot(&mut cluster, leader);
    cluster.join(2);
    (0..20).for_each(|_| cluster.tick());
    assert_eq!(cluster.applied[&2], cluster.applied[&leader]);
    change(&mut cluster, 12, Change::Promote { node: 2 });
    assert_eq!(voters(&mut cluster), [1, 2]);
}

fn hello(cluster: &mut Cluster, at: u64, from: u64, feature_level: u32) {
    cluster.event(at, Input::PeerHello { from, incarnation: incarnation(from), feature_level });
}

fn level(cluster: &Cluster, node: u64) -> u32 {
    cluster.nodes[&node].status(cluster.now).membership.settings.feature_level
}

#[test]
fn the_feature_level_rises_once_every_member_offers_it() {
    let mut cluster = Cluster::at_level(3, 2);
    let leader = cluster.leader();
    let others: Vec<_> = (1..=3).filter(|node| *node != leader).collect();
    assert_eq!(level(&cluster, leader), 1, "a cluster begins at the first level, whatever its founder understands");
    hello(&mut cluster, leader, others[0], 2);
    (0..20).for_each(|_| cluster.tick());
    assert_eq!(level(&cluster, leader), 1, "one member has not said what it understands");
    hello(&mut cluster, leader, others[1], 3);
    (0..20).for_each(|_| cluster.tick());
    assert!((1..=3).all(|node| level(&cluster, node) == 2), "everybody understands 2");
}

#[test]
fn a_member_that_offers_less_holds_the_feature_level_back() {
    let mut cluster = Cluster::at_level(1, 2);
    let leader = cluster.leader();
    (0..5).for_each(|_| cluster.tick());
    assert_eq!(level(&cluster, leader), 2, "the only member understands 2");
    let mut cluster = Cluster::at_level(3, 2);
    let leader = cluster.leader();
    for node in (1..=3).filter(|node| *node != leader) {
        hello(&mut cluster, leader, node, if node == 1 + leader % 3 { 1 } else { 2 });
    }
    (0..20).for_each(|_| cluster.tick());
    assert_eq!(level(&cluster, leader), 1);
}

#[test]
fn what_another_data_directory_offered_under_the_same_id_does_not_count() {
    let mut cluster = Cluster::at_level(2, 2);
    let leader = cluster.leader();
    let other = 3 - leader;
    cluster.event(leader, Input::PeerHello { from: other, incarnation: 999, feature_level: 2 });
    (0..20).for_each(|_| cluster.tick());
    assert_eq!(level(&cluster, leader), 1);
}

#[test]
fn a_directory_that_is_not_the_member_stays_out_and_says_why() {
    let mut cluster = Cluster::new(1);
    cluster.leader();
    cluster.join(2);
    let other = Change::AddLearner { node: 2, incarnation: 999, address: "n2:1".into() };
    change(&mut cluster, 1, other);
    assert_eq!((cluster.done.as_slice(), cluster.nodes[&2].leadership().1), (&[1][..], Role::Unformed));
    let status = cluster.nodes[&2].status(cluster.now);
    assert!(status.failure.is_some_and(|why| why.contains("formed without it")), "{:?}", status.waiting_for);
    assert_eq!((status.identity.cluster, status.last.index), (0, 0), "nothing of the cluster is taken in");
}
