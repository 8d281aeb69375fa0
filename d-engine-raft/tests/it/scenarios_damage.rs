//! Damaged entries and wrong states.

use crate::world::*;

#[test]
fn a_leader_with_a_damaged_entry_sends_a_snapshot_and_keeps_its_term() {
    for seed in 0..10 {
        let (mut world, first) = formed(seed, 3);
        let [leader, behind] = others(&world, first)[..] else { panic!("the cluster has three nodes") };
        world.crash(behind, None).unwrap();
        write(&mut world, MINUTE).unwrap();
        let damaged = world.committed().len() as u64;
        // After a restart, the node reads its old entries from the disk.
        world.crash(leader, None).unwrap();
        world.restart(leader).unwrap();
        world.run_for(millis(300)).unwrap();
        world.transfer(first, leader).unwrap();
        world.demand("Transfer", MINUTE, |world| world.leader() == Some(leader)).unwrap();
        world.demand("Applying", MINUTE, |world| world.applied(leader) > damaged).unwrap();
        world.damage_entry(leader, damaged);
        let term = world.status(leader).unwrap().term;

        world.restart(behind).unwrap();
        world.settle().unwrap();
        assert_eq!((world.leader(), world.status(leader).unwrap().term), (Some(leader), term), "seed {seed}");
        assert!(world.purged(leader).index >= damaged && world.snapshot(behind).is_some(), "seed {seed}");
    }
}

#[test]
fn a_node_with_a_wrong_state_and_no_peer_stays_down_and_then_recovers() {
    for seed in 0..10 {
        let (mut world, leader) = formed(seed, 3);
        write(&mut world, MINUTE).unwrap();
        world.split(&[leader]);
        world.diverge(leader).unwrap();
        world.run_for(millis(5_000)).unwrap();
        assert_eq!(world.role(leader), None, "seed {seed}");
        assert!(!world.durable_log(leader).is_empty(), "seed {seed}: nothing is set aside without a leader");
        world.settle().unwrap();
        assert_eq!(world.members().len(), 3, "seed {seed}");
    }
}
