//! A majority is restored from older copies than the other nodes.

use d_engine_raft::NodeId;
use d_engine_raft::simulator::World;
use fastrand::Rng;

use super::Checked;
use crate::world::*;

/// Either history may be longer, have more terms or be purged, and both may use the same term at the same index.
pub(crate) fn a_majority_is_rolled_back(mut world: World) -> Checked {
    form(&mut world);
    let mut rng = Rng::with_seed(world.trace_hash());
    let mut all = Vec::from_iter(1..=world.size());
    rng.shuffle(&mut all);
    let (ahead, majority) = all.split_at(all.len() / 2);
    live(&mut world, &all, &mut rng)?;
    let copies = world.copy_disks(majority);
    live(&mut world, &all, &mut rng)?;
    world.roll_back(copies)?;
    majority.iter().try_for_each(|node| world.restart(*node))?;
    live(&mut world, majority, &mut rng)?;

    // The core finds the conflict again in each run, although the leader's log has grown meanwhile.
    for _ in 0..2 {
        for &node in ahead {
            world.restart(node)?;
            for _ in 0..20 {
                world.read(node)?;
                world.run_for(millis(10))?;
            }
            world.demand("A Node That Is Ahead Stops", MINUTE, |world| world.has_stopped_as_ahead(node))?;
            world.crash(node, None)?;
        }
        live(&mut world, majority, &mut rng)?;
    }
    Ok(())
}

/// Takes these nodes through random writes, elections and purges. All of them apply at least one write.
fn live(world: &mut World, nodes: &[NodeId], rng: &mut Rng) -> Checked {
    for _ in 0..rng.u8(1..4) {
        if rng.bool() {
            nodes.iter().try_for_each(|node| world.crash(*node, None))?;
            nodes.iter().try_for_each(|node| world.restart(*node))?;
        }
        for _ in 0..rng.u8(1..6) {
            world.demand_write(MINUTE)?;
        }
        let last = world.committed().len() as u64;
        world.demand("Convergence", MINUTE, |world| nodes.iter().all(|node| world.applied(*node) >= last))?;
        nodes.iter().filter(|_| rng.bool()).try_for_each(|node| world.make_snapshot(*node))?;
        world.run_for(millis(200))?;
        world.record_lineages();
    }
    Ok(())
}
