//! Scenarios in which a read must wait, because no quorum has responded since it arrived.

use std::cell::RefCell;
use std::rc::Rc;

use d_engine_raft::simulator::World;

use super::Checked;
use crate::world::*;

pub(super) fn only_the_first_of_two_rounds_is_echoed(mut world: World) -> Checked {
    let leader = form(&mut world);
    let delayed = Rc::new(RefCell::new(Vec::new()));
    let tap = Rc::clone(&delayed);
    world.set_filter(move |from, to, message| {
        tap.borrow_mut().extend((to == leader).then(|| (from, message.clone())));
        to != leader
    });
    // Let the lease expire.
    world.run_for(millis(500))?;
    let first = world.read(leader)?;
    world.run_for(millis(50))?;
    let echoes = delayed.take();
    let second = world.read(leader)?;
    world.run_for(millis(5))?;
    for (from, message) in echoes {
        world.inject(from, leader, message);
    }
    world.demand("Service", millis(50), |world| done(world, first))?;
    world.run_for(millis(50))?;
    world.demand("A Read Needs A Later Quorum", millis(0), |world| !done(world, second))
}

pub(super) fn a_follower_reads_in_the_leaders_minority(mut world: World) -> Checked {
    let leader = form(&mut world);
    let follower = others(&world, leader)[0];
    world.split(&[leader, follower]);
    let read = world.read(follower)?;
    world.run_for(millis(100))?;
    world.demand("A Read Needs A Later Quorum", millis(0), |world| !done(world, read))?;
    world.heal();
    world.demand("Service", FAILOVER, |world| done(world, read))
}
