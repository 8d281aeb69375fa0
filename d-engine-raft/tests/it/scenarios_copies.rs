//! Nodes that start on a copy of their data directory.

use d_engine_raft::simulator::World;
use d_engine_raft::{Change, Mutant, NodeId};

use crate::directed::a_director_notices;
use crate::world::*;

#[test]
fn an_old_copy_elects_no_leader_that_lacks_a_write() {
    a_director_notices(Mutant::CopyIsTrusted);
}

#[test]
fn a_deposed_leader_commits_nothing_through_a_copy() {
    a_director_notices(Mutant::CopyKnowsItsTerm);
}

#[test]
fn a_deposed_leader_serves_no_read_through_a_copy() {
    a_director_notices(Mutant::CopyTrustsAnyLeader);
}

fn restart_on_copy(world: &mut World, node: NodeId) {
    world.crash(node, None).unwrap();
    world.restore_copy(node);
    world.restart(node).unwrap();
}

/// Restarts a node on a copy that lacks nothing.
fn relocate(world: &mut World, node: NodeId) {
    world.crash(node, None).unwrap();
    world.take_copy(node);
    restart_on_copy(world, node);
}

/// Waits, without any request from a client, until the node's doubt has ended.
fn demand_trust(world: &mut World, node: NodeId) {
    world.demand("End Of Doubt", FAILOVER * 2, |world| world.status(node).unwrap().doubt.is_none()).unwrap();
}

fn leadership(world: &World) -> Option<(NodeId, u64)> {
    world.leader().map(|leader| (leader, world.status(leader).unwrap().term))
}

#[test]
fn a_moved_follower_catches_up_and_the_leader_keeps_its_term() {
    for (seed, nodes) in (0..12).zip([2, 3, 5].into_iter().cycle()) {
        let (mut world, leader) = formed(seed, nodes);
        let moved = others(&world, leader)[0];
        world.demand_write(MINUTE).unwrap();
        let before = leadership(&world);
        relocate(&mut world, moved);
        assert!(world.status(moved).unwrap().doubt.unwrap().is_copy, "seed {seed}");
        demand_trust(&mut world, moved);
        world.settle().unwrap();
        assert_eq!(leadership(&world), before, "seed {seed}");
    }
}

#[test]
fn a_moved_leader_catches_up() {
    for (seed, nodes) in (0..12).zip([2, 3, 5].into_iter().cycle()) {
        let (mut world, leader) = formed(seed, nodes);
        world.demand_write(MINUTE).unwrap();
        relocate(&mut world, leader);
        demand_trust(&mut world, leader);
        world.settle().unwrap();
    }
}

#[test]
fn copies_of_different_ages_keep_the_newest_writes_although_the_newest_starts_last() {
    for (seed, nodes) in (0..12).zip([2, 3, 5].into_iter().cycle()) {
        let (mut world, _) = formed(seed, nodes);
        let newest = 1 + seed / 3 % nodes;
        let older = others(&world, newest);
        for &node in &older {
            world.take_copy(node);
            world.crash(world.leader().unwrap(), None).unwrap();
            world.settle().unwrap();
        }
        world.take_copy(newest);
        let committed = world.committed().to_vec();
        for node in 1..=nodes {
            world.crash(node, None).unwrap();
            world.restore_copy(node);
        }
        older.iter().for_each(|node| world.restart(*node).unwrap());
        world.run_for(FAILOVER * 4).unwrap();
        assert_eq!(world.leader(), None, "seed {seed}");
        for &node in &older {
            assert_eq!(world.status(node).unwrap().doubt.unwrap().waiting_for, [newest], "seed {seed}");
        }
        world.settle().unwrap();
        assert!((1..=nodes).all(|node| world.durable_log(node).starts_with(&committed)), "seed {seed}");
    }
}

#[test]
fn an_idle_leader_ends_the_doubt_of_a_copy_although_one_of_five_voters_is_dead() {
    for seed in 0..10 {
        let (mut world, leader) = formed(seed, 5);
        let [restored, dead, ..] = others(&world, leader)[..] else { panic!("the cluster has five nodes") };
        world.take_copy(restored);
        world.demand_write(MINUTE).unwrap();
        world.lose_for_good(dead).unwrap();
        let before = leadership(&world);
        restart_on_copy(&mut world, restored);
        demand_trust(&mut world, restored);
        assert_eq!(leadership(&world), before, "seed {seed}");
        // The next election needs the vote of the copy.
        world.lose_for_good(leader).unwrap();
        world.settle().unwrap();
    }
}

#[test]
fn a_copy_catches_up_although_all_members_that_it_lists_were_replaced() {
    for (seed, are_dead) in (0..10).zip([false, true].into_iter().cycle()) {
        let (mut world, leader) = formed(seed, 3);
        let restored = others(&world, leader)[0];
        let replaced = others(&world, restored);
        world.take_copy(restored);
        let voters = vec![restored, add_learner(&mut world), add_learner(&mut world)];
        world.run_for(millis(500)).unwrap();
        change(&mut world, &Change::SetVoters { voters });
        world.settle().unwrap();
        for node in replaced {
            if world.members().contains(&node) {
                change(&mut world, &Change::Remove { node });
            }
            if are_dead {
                world.lose_for_good(node).unwrap();
            }
        }
        world.demand_write(MINUTE).unwrap();
        restart_on_copy(&mut world, restored);
        demand_trust(&mut world, restored);
        world.settle().unwrap();
    }
}

#[test]
fn the_copy_of_a_sole_voter_leads_without_an_operator() {
    for (seed, has_learner) in (0..10).zip([false, true].into_iter().cycle()) {
        let (mut world, voter) = formed(seed, 1);
        if has_learner {
            add_learner(&mut world);
            world.run_for(millis(500)).unwrap();
        }
        world.demand_write(MINUTE).unwrap();
        relocate(&mut world, voter);
        demand_trust(&mut world, voter);
        world.settle().unwrap();
    }
}
