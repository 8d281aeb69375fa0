//! Scenarios with slow and stalled disks, under the default timeouts.

use std::time::Duration;

use d_engine_raft::Change;
use d_engine_raft::simulator::World;

use super::Checked;
use crate::world::*;

/// The slowest fsync that the default settings tolerate on all disks.
pub(crate) const SLOWEST: Duration = Duration::from_secs(2);

pub(crate) fn slow_down_all(world: &mut World, time: Duration) {
    (1..=world.size()).for_each(|node| world.set_sync_time(node, time));
}

pub(super) fn all_disks_become_slow(mut world: World) -> Checked {
    form(&mut world);
    slow_down_all(&mut world, SLOWEST);
    world.demand_steady_writes(millis(20_000), SLOWEST + millis(50)).map(drop)
}

pub(super) fn the_leaders_disk_stalls(mut world: World) -> Checked {
    let leader = form(&mut world);
    world.stall_disk(leader);
    world.demand_write(millis(700))?;
    world.demand_steady_writes(millis(1_000), millis(20)).map(drop)
}

pub(super) fn only_the_leaders_disk_is_slow(mut world: World) -> Checked {
    let leader = form(&mut world);
    world.set_sync_time(leader, millis(300));
    for _ in 0..3 {
        world.demand_write(millis(350))?;
    }
    world.demand_steady_writes(millis(1_000), millis(20)).map(drop)
}

/// One follower gets heartbeats from the leader but no entries, as if they had to be read from the stalled disk.
pub(super) fn a_follower_needs_the_stalled_disk(mut world: World) -> Checked {
    let leader = form(&mut world);
    let behind = others(&world, leader)[0];
    world.stall_disk(leader);
    world.set_filter(move |from, to, message| (from, to) != (leader, behind) || entries_term(message).is_none());
    world.demand_write(millis(6_000)).map(drop)
}

pub(super) fn a_follower_and_then_the_leader_run_out_of_space(mut world: World) -> Checked {
    let leader = form(&mut world);
    let follower = others(&world, leader)[0];
    for node in [follower, leader] {
        world.fill_disk_space(node);
        world.propose(leader)?;
        world.run_for(millis(200))?;
    }
    world.run_for(millis(5_000))?;
    let read = world.read(leader)?;
    world.demand("A Full Leader Serves Reads", millis(500), |world| done(world, read))?;
    world.free_disk_space(follower)?;
    let is_replaced = |world: &World| world.leader().is_some_and(|node| node != leader);
    world.demand("A Full Leader Hands Over", millis(3_000), is_replaced)
}

/// An election takes an election timeout, the candidate's fsync and a voter's fsync.
pub(super) fn the_leader_of_slow_disks_dies(mut world: World) -> Checked {
    let leader = form(&mut world);
    slow_down_all(&mut world, SLOWEST);
    world.lose_for_good(leader)?;
    let elected = |world: &World| world.leader().is_some();
    world.demand("One Election Is Enough", SLOWEST * 2 + millis(1_600), elected)?;
    world.demand_write(SLOWEST * 3).map(drop)
}

/// The candidate's own disk does not tell it how long the vote that it needs will take.
pub(super) fn a_fast_candidate_needs_a_slow_voter(mut world: World) -> Checked {
    let leader = form(&mut world);
    let slow = others(&world, leader)[0];
    world.set_sync_time(slow, SLOWEST);
    world.lose_for_good(leader)?;
    world.demand_write(millis(20_000)).map(drop)
}

pub(super) fn an_operator_changes_a_slow_cluster(mut world: World) -> Checked {
    let leader = form(&mut world);
    let node = add_learner(&mut world);
    world.run_for(millis(500))?;
    slow_down_all(&mut world, SLOWEST);
    world.demand_write(SLOWEST * 3)?;
    world.run_for(SLOWEST * 2)?;
    let promotion = world.change(leader, Change::Promote { node })?;
    world.demand("A Promotion Waits For The Disk", SLOWEST * 3, |world| done(world, promotion))?;
    let transfer = world.transfer(leader, node)?;
    world.demand("A Transfer Waits For The Disk", SLOWEST * 3, |world| done(world, transfer))
}
