//! Scenarios in which one message takes many election timeouts to reach a voter that the quorum needs.

use d_engine_raft::NodeId;
use d_engine_raft::simulator::{Violation, World};

use super::Checked;
use crate::world::*;

pub(super) fn a_large_entry_crosses_a_slow_link(mut world: World) -> Checked {
    let (leader, follower) = block_the_only_link(&mut world)?;
    let term = world.status(leader).unwrap().term;
    let write = world.propose(leader)?;
    let is_followed = |world: &World| {
        let mut statuses = [leader, follower].into_iter().filter_map(|node| world.status(node));
        statuses.all(|status| (status.term, status.leader) == (term, Some(leader)))
    };
    for _ in 0..60 {
        trickle(&mut world, leader, follower)?;
        world.demand("Moving Bytes Keep The Leader", millis(0), is_followed)?;
    }
    world.clear_filter();
    world.demand("Moving Bytes Keep The Leader", FAILOVER, |world| done(world, write) && is_followed(world))?;

    world.set_filter(move |from, _, _| from != leader);
    world.demand("A Leader Hears A Quorum", FAILOVER, |world| world.leader().is_none())
}

/// The bytes may have left the leader long ago, so they do not prove that it is still the leader.
pub(super) fn a_read_waits_behind_a_large_entry(mut world: World) -> Checked {
    let (leader, follower) = block_the_only_link(&mut world)?;
    for _ in 0..5 {
        trickle(&mut world, leader, follower)?;
    }
    // The leader's clock is not the world's, so compare the lease with its own earlier value.
    let lease = |world: &World| world.status(leader).unwrap().lease_until;
    let (before, read) = (lease(&world), world.read(leader)?);
    for _ in 0..10 {
        trickle(&mut world, leader, follower)?;
        world
            .demand("Moving Bytes Confirm Nothing", millis(0), |world| !done(world, read) && lease(world) == before)?;
    }
    world.clear_filter();
    world.demand("Service", FAILOVER, |world| done(world, read))
}

/// Leaves the leader with one follower, which receives no complete message. Returns both.
fn block_the_only_link(world: &mut World) -> Result<(NodeId, NodeId), Box<Violation>> {
    let leader = form(world);
    let others = others(world, leader);
    world.lose_for_good(others[1])?;
    world.set_filter(move |from, _, _| from != leader);
    Ok((leader, others[0]))
}

fn trickle(world: &mut World, from: NodeId, to: NodeId) -> Checked {
    world.run_for(millis(200))?;
    world.deliver_part(from, to)
}
