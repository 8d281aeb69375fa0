//! Followers learn of a commit without waiting for a heartbeat.

use std::time::Duration;

use bytes::Bytes;
use d_engine_core::LogId;
use d_engine_raft::{Append, Body, Config, Input, Message};

use crate::common::{Cluster, incarnation};

/// A cluster whose leader has just sent a heartbeat.
fn quiet(size: u64) -> (Cluster, u64) {
    let mut cluster = Cluster::new(size);
    let leader = cluster.leader();
    (0..10).for_each(|_| cluster.tick());
    assert_eq!(next_timeout(&cluster, leader), heartbeat_interval());
    (cluster, leader)
}

fn heartbeat_interval() -> Duration {
    Config::new(1, "").heartbeat_interval
}

fn next_timeout(cluster: &Cluster, node: u64) -> Duration {
    cluster.nodes[&node].poll_timeout().unwrap() - cluster.now
}

fn write(cluster: &mut Cluster, leader: u64) {
    cluster.event(leader, Input::Propose { id: 1, command: Bytes::from_static(b"x") });
}

fn applied_on_followers(cluster: &Cluster, leader: u64) -> Vec<usize> {
    cluster.applied.iter().filter(|(node, _)| **node != leader).map(|(_, commands)| commands.len()).collect()
}

#[test]
fn a_commit_is_announced_within_a_millisecond_and_the_leader_is_then_idle() {
    for size in [2, 3, 5] {
        let (mut cluster, leader) = quiet(size);
        let before = cluster.now;
        write(&mut cluster, leader);
        cluster.tick();
        assert_eq!(cluster.now - before, Duration::from_millis(1));
        assert_eq!(applied_on_followers(&cluster, leader), vec![1; size as usize - 1]);
        assert_eq!(cluster.now + next_timeout(&cluster, leader), before + heartbeat_interval());
    }
}

#[test]
fn writes_in_a_loop_carry_the_commits_and_cause_no_announcement() {
    let (mut cluster, leader) = quiet(3);
    for earlier in 0..100 {
        write(&mut cluster, leader);
        assert_eq!(applied_on_followers(&cluster, leader), [earlier; 2]);
        cluster.now += Duration::from_micros(500);
        assert!(next_timeout(&cluster, leader) > Duration::ZERO);
    }
}

#[test]
fn a_follower_that_is_down_gets_one_announcement() {
    let (mut cluster, leader) = quiet(3);
    cluster.down.push(1 + leader % 3);
    write(&mut cluster, leader);
    cluster.tick();
    assert!(next_timeout(&cluster, leader) > heartbeat_interval() / 2);
}

#[test]
fn the_response_to_a_forwarded_command_commits_it_without_a_message() {
    let (mut cluster, leader) = quiet(2);
    let follower = 3 - leader;
    write(&mut cluster, leader);
    let last = cluster.nodes[&leader].status(cluster.now).last;
    cluster.down.push(leader);
    for other_term in [last.term - 1, last.term + 1] {
        cluster.event(follower, Input::Committed { at: LogId::new(other_term, last.index) });
        assert_eq!(applied_on_followers(&cluster, leader), [0], "term {other_term}");
    }
    // The follower need not have received that entry yet.
    cluster.event(follower, Input::Committed { at: LogId::new(last.term, last.index + 5) });
    assert_eq!(applied_on_followers(&cluster, leader), [1]);
    assert_eq!(cluster.nodes[&follower].status(cluster.now).commit, last.index);
}

#[test]
fn among_five_voters_a_response_commits_nothing() {
    let (mut cluster, leader) = quiet(5);
    write(&mut cluster, leader);
    let at = cluster.nodes[&leader].status(cluster.now).last;
    cluster.event(1 + leader % 5, Input::Committed { at });
    assert_eq!(applied_on_followers(&cluster, leader), [0; 4]);
}

#[test]
fn a_response_does_not_commit_entries_that_were_not_compared_with_the_leaders() {
    let (mut cluster, deposed) = quiet(3);
    cluster.down = (1..=3).filter(|node| *node != deposed).collect();
    write(&mut cluster, deposed);
    cluster.down = vec![deposed];
    let leader = cluster.leader();
    let at = cluster.nodes[&leader].status(cluster.now).last;
    assert_eq!(cluster.nodes[&deposed].status(cluster.now).last.index, at.index);

    // A heartbeat that does not match makes the leader known, and repairs nothing.
    cluster.down = vec![leader];
    let receiver = incarnation(deposed);
    let probe = Append { session: 1, prev: at, commit: 0, matched: 0, receiver, round: 0, entries: Vec::new() };
    let message = Message { term: at.term, incarnation: incarnation(leader), group: 0, body: Body::Append(probe) };
    cluster.event(deposed, Input::Message { from: leader, message });
    cluster.event(deposed, Input::Committed { at });
    let status = cluster.nodes[&deposed].status(cluster.now);
    assert_eq!((status.leader, status.commit), (Some(leader), at.index - 1));
}
