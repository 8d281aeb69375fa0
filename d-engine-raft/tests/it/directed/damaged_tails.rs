//! Scenarios in which only two of three voters hold a committed entry, and one of them discards it as a damaged tail.

use d_engine_raft::simulator::{Violation, World};
use d_engine_raft::{Body, NodeId};

use super::Checked;
use crate::world::*;

/// The damaged node is the leader with some seeds, and a follower with others.
pub(super) fn the_other_holder_is_down(mut world: World) -> Checked {
    let ([leader, follower, behind], index) = commit_on_two(&mut world)?;
    let damaged = if leader % 2 == 0 { leader } else { follower };
    world.crash(leader, None)?;
    world.crash(follower, None)?;
    world.damage_tail(damaged, index);
    world.restart(behind)?;
    for _ in 0..2 {
        world.restart(damaged)?;
        world.run_for(FAILOVER * 2)?;
        world.crash(damaged, None)?;
    }
    world.settle()
}

pub(super) fn the_leader_sends_only_heartbeats(mut world: World) -> Checked {
    let ([leader, follower, behind], index) = commit_on_two(&mut world)?;
    world.crash(follower, None)?;
    world.damage_tail(follower, index);
    world.set_filter(|_, _, message| entries_term(message).is_none());
    world.restart(follower)?;
    world.run_for(millis(400))?;
    world.crash(leader, None)?;
    world.restart(behind)?;
    world.run_for(FAILOVER * 2)?;
    world.settle()
}

pub(super) fn the_other_holder_reports_but_cannot_campaign(mut world: World) -> Checked {
    let ([leader, follower, behind], index) = commit_on_two(&mut world)?;
    world.crash(leader, None)?;
    world.crash(follower, None)?;
    world.damage_tail(follower, index);
    world.set_filter(move |from, _, message| from != leader || matches!(message.body, Body::LastEntry(_)));
    [leader, follower, behind].into_iter().try_for_each(|node| world.restart(node))?;
    world.run_for(FAILOVER * 2)?;
    world.settle()
}

/// Returns the leader, the follower that holds the entry and the stopped one that does not, and the entry's index.
fn commit_on_two(world: &mut World) -> Result<([NodeId; 3], u64), Box<Violation>> {
    let first = form(world);
    // The first leader is nearly always node 1.
    let leader = 1 + world.trace_hash() % 3;
    world.transfer(first, leader)?;
    world.demand("Transfer", MINUTE, |world| world.leader() == Some(leader))?;
    world.run_for(millis(500))?;
    let [follower, behind] = others(world, leader)[..] else { panic!("the cluster has three nodes") };
    world.crash(behind, None)?;
    write(world, MINUTE).unwrap();
    Ok(([leader, follower, behind], world.committed().len() as u64))
}
