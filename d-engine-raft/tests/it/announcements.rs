//! Followers learn of a commit without waiting for a heartbeat.

use std::time::Duration;

use bytes::Bytes;
use d_engine_raft::{Config, Input};

use crate::common::Cluster;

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
