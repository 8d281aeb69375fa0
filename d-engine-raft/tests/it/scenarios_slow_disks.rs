//! Slow and stalled disks. Run with `--nocapture` to see the figures, which are in virtual time.

#![allow(clippy::print_stdout, reason = "tests")]

use std::time::Duration;

use d_engine_raft::Mutant;
use d_engine_raft::simulator::World;

use crate::directed::a_director_notices;
use crate::directed::slow_disks::{SLOWEST, slow_down_all};
use crate::world::*;

#[test]
fn equally_slow_disks_keep_their_leader() {
    a_director_notices(Mutant::HandOverToEqualDisk);
}

#[test]
fn a_leader_whose_disk_stalls_hands_over_within_700_ms() {
    a_director_notices(Mutant::OutpacedLeaderStays);
}

#[test]
fn a_leader_with_the_only_slow_disk_hands_over() {
    a_director_notices(Mutant::LateWritesDoNotAddUp);
}

#[test]
fn a_stalled_leader_hands_over_even_if_nothing_commits() {
    a_director_notices(Mutant::StalledLeaderWaitsForCommit);
}

#[test]
fn a_full_leader_hands_over_only_once_a_quorum_can_vote() {
    a_director_notices(Mutant::FullLeaderHandsOverWithoutQuorum);
}

#[test]
fn slow_disks_elect_a_leader_in_one_election() {
    a_director_notices(Mutant::ElectionIgnoresDiskTime);
}

#[test]
fn elections_back_off_until_a_slow_vote_arrives() {
    a_director_notices(Mutant::ElectionsWithoutBackoff);
}

#[test]
fn promotions_and_transfers_wait_for_slow_disks() {
    a_director_notices(Mutant::RequestsIgnoreDiskTime);
}

#[test]
fn slow_disks_bootstrap_and_restart() {
    for (seed, nodes) in (0..30).zip([1, 3, 5].into_iter().cycle()) {
        let mut world = calm(seed, nodes);
        slow_down_all(&mut world, SLOWEST);
        world.demand_write(MINUTE).unwrap();
        (1..=nodes).for_each(|node| world.crash(node, None).unwrap());
        (1..=nodes).for_each(|node| world.restart(node).unwrap());
        world.demand_write(MINUTE / 2).unwrap();
        world.demand_steady_writes(SLOWEST * 3, SLOWEST * 3).unwrap();
    }
}

/// Under load, a write may wait for two fsyncs on one disk and for one on another.
#[test]
fn equally_slow_disks_keep_their_leader_under_load() {
    for (seed, sync_time) in (0..12).zip([20, 300, 700, 2_000].into_iter().cycle()) {
        let (mut world, leader) = formed(seed, 3);
        let term = world.status(leader).unwrap().term;
        // The leader's disk is the first to slow down, and is a little slower than the others.
        world.set_sync_time(leader, millis(sync_time * 11 / 10));
        for count in 0..500 {
            world.propose(leader).unwrap();
            world.run_for(millis(37)).unwrap();
            if count == 0 {
                others(&world, leader).into_iter().for_each(|node| world.set_sync_time(node, millis(sync_time)));
            }
        }
        assert_eq!((world.leader(), world.status(leader).unwrap().term), (Some(leader), term), "seed {seed}");
    }
}

#[test]
fn a_slow_or_stalled_follower_costs_nothing() {
    for seed in 0..10 {
        let (mut world, leader) = formed(seed, 5);
        let followers = others(&world, leader);
        world.stall_disk(followers[0]);
        world.set_sync_time(followers[1], SLOWEST);
        world.demand_steady_writes(millis(1_000), millis(20)).unwrap();
    }
}

#[test]
fn a_single_late_write_does_not_cause_an_election() {
    for seed in 0..10 {
        let (mut world, leader) = formed(seed, 3);
        for _ in 0..5 {
            world.set_sync_time(leader, millis(400));
            world.demand_steady_writes(millis(1), millis(450)).unwrap();
            world.set_sync_time(leader, millis(1));
            world.demand_steady_writes(millis(50), millis(20)).unwrap();
        }
    }
}

#[test]
fn a_slow_leader_hands_over_to_a_fast_disk_rather_than_another_slow_one() {
    for seed in 0..10 {
        let (mut world, old) = formed(seed, 5);
        let (slow, term) = (others(&world, old)[3], world.status(old).unwrap().term);
        world.set_sync_time(old, millis(300));
        world.set_sync_time(slow, millis(100));
        for _ in 0..5 {
            world.demand_write(millis(350)).unwrap();
        }
        let new = world.leader().unwrap();
        assert!(new != old && new != slow && world.status(new).unwrap().term == term + 1, "seed {seed}");
    }
}

#[test]
fn a_stalled_leader_that_nobody_can_replace_keeps_serving_reads() {
    for seed in 0..10 {
        let (mut world, leader) = formed(seed, 3);
        world.lose_for_good(others(&world, leader)[0]).unwrap();
        world.stall_disk(leader);
        world.propose(leader).unwrap();
        world.run_for(millis(20_000)).unwrap();
        let read = world.read(leader).unwrap();
        assert!(world.run_until(millis(100), |world| done(world, read)).unwrap(), "seed {seed}");
    }
}

/// The median and the maximum time from a fault to the next acknowledged write, over 100 seeds.
fn outage(fault: impl Fn(&mut World, u64)) -> (Duration, Duration) {
    let outage = |seed| {
        let (mut world, leader) = formed(seed, 3);
        world.run_for(millis(seed)).unwrap();
        fault(&mut world, leader);
        world.demand_write(MINUTE).unwrap()
    };
    let mut times: Vec<_> = (0..100).map(outage).collect();
    times.sort();
    (times[50], times[99])
}

#[test]
fn a_stalled_leader_is_replaced_as_fast_as_a_dead_one() {
    let dead = outage(|world, leader| world.lose_for_good(leader).unwrap());
    let stalled = outage(World::stall_disk);
    println!("median and maximum outage: dead leader {dead:?}, stalled leader {stalled:?}");
    assert!(dead.0 < millis(700) && stalled.1 < millis(700));
    for sync_time in [millis(700), SLOWEST] {
        let slow = outage(|world, leader| {
            slow_down_all(world, sync_time);
            world.lose_for_good(leader).unwrap();
        });
        println!("median and maximum outage: dead leader, fsyncs of {sync_time:?}: {slow:?}");
        assert!(slow.0 < millis(1_000) + sync_time * 4);
    }
}
