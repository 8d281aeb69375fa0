//! Scenarios in which only two of three voters hold a committed entry, and one of them returns from an older copy.

use d_engine_raft::NodeId;
use d_engine_raft::simulator::{Violation, World};

use super::Checked;
use crate::world::*;

pub(super) fn the_other_holder_is_down(mut world: World) -> Checked {
    let leader = form(&mut world);
    let [restored, behind] = others(&world, leader)[..] else { panic!("the cluster has three nodes") };
    world.take_copy(restored);
    world.crash(behind, None)?;
    world.demand_write(MINUTE)?;
    world.crash(leader, None)?;
    world.crash(restored, None)?;
    world.restore_copy(restored);
    world.restart(behind)?;
    for _ in 0..2 {
        world.restart(restored)?;
        world.run_for(FAILOVER * 2)?;
        world.crash(restored, None)?;
    }
    world.settle()
}

pub(super) fn a_deposed_leader_gets_writes(world: World) -> Checked {
    a_copy_meets_a_deposed_leader(world, World::propose)
}

pub(super) fn a_deposed_leader_gets_reads(world: World) -> Checked {
    a_copy_meets_a_deposed_leader(world, World::read)
}

/// The leader hands over, and hears nothing of the next term. Its successor commits a write and crashes, and the third node returns
/// to the leader's term.
fn a_copy_meets_a_deposed_leader(
    mut world: World,
    request: fn(&mut World, NodeId) -> Result<u64, Box<Violation>>,
) -> Checked {
    let deposed = form(&mut world);
    let [restored, successor] = others(&world, deposed)[..] else { panic!("the cluster has three nodes") };
    let term = world.status(deposed).unwrap().term;
    world.take_copy(restored);
    world.set_filter(move |_, to, message| to != deposed || message.term <= term);
    world.transfer(deposed, successor)?;
    world.demand("Transfer", MINUTE, |world| world.leader() == Some(successor))?;
    world.demand_write(MINUTE)?;
    world.crash(successor, None)?;
    world.crash(restored, None)?;
    world.restore_copy(restored);
    // The successor's last messages would reveal its term.
    world.run_for(millis(10))?;
    world.restart(restored)?;
    assert_eq!(world.leader(), Some(deposed));
    for _ in 0..50 {
        request(&mut world, deposed)?;
        world.run_for(millis(50))?;
    }
    world.settle()
}
