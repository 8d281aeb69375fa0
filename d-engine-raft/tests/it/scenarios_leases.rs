//! Scripted scenarios for leases, elections and membership changes. Each also runs with its mutant, and must detect it.

use d_engine_raft::simulator::World;
use d_engine_raft::{Body, Change, Mutant, Role};

use crate::directed::{a_director_notices, notices};
use crate::world::*;

#[test]
fn a_voter_that_hears_the_leader_refuses_its_challenger_so_that_leases_hold() {
    a_director_notices(Mutant::NoStickiness);
}

#[test]
fn a_voter_restarted_inside_a_lease_is_asked_at_once_and_refuses() {
    a_director_notices(Mutant::VoteAtStartInsideLease);
}

#[test]
fn voters_with_shorter_timeouts_protect_the_whole_lease() {
    a_director_notices(Mutant::OwnTimeoutProtectsLease);
}

#[test]
fn a_change_before_the_first_commit_of_a_term_is_refused() {
    a_director_notices(Mutant::ChangeBeforeOwnTermCommit);
}

#[test]
fn a_founder_that_is_formed_again_after_a_loss_of_power_keeps_the_lease_that_it_confirmed() {
    a_director_notices(Mutant::FormationForgetsLeader);
}

#[test]
fn a_founder_that_comes_after_the_first_entry_is_purged_votes_when_it_is_needed() {
    a_director_notices(Mutant::PurgedFormationIsForgotten);
}

#[test]
fn a_learner_whose_disk_is_full_from_the_beginning_is_not_promoted() {
    a_director_notices(Mutant::LearnerPromotedEmpty);
}

#[test]
fn voters_that_are_replaced_while_they_are_cut_off_still_count() {
    a_director_notices(Mutant::LeaveJointBeforeCommitted);
}

/// Seed 3020099: the removal is committed, but a later write is not. The only remaining voter restarts, and campaigns
/// immediately.
#[test]
fn a_leader_that_is_removed_has_no_lease_while_it_finishes() {
    let led = (0..20).filter(|seed| {
        let mut world = broken(*seed, 2, Mutant::None);
        let leader = form(&mut world);
        let other = others(&world, leader)[0];
        world.run_for(millis(200)).unwrap();
        let last = world.status(leader).unwrap().last;
        let removal = last.index + 1;
        world.set_filter(move |_, _, message| {
            let Body::Append(append) = &message.body else { return true };
            append.entries.last().is_none_or(|entry| entry.index <= removal)
        });
        world.change(leader, Change::Remove { node: leader }).unwrap();
        assert!(world.run_until(FAILOVER, |world| holds(world, other, last.term, removal)).unwrap(), "seed {seed}");
        // Propose while the acknowledgement is in flight.
        world.propose(leader).unwrap();
        let knows = |world: &World| [leader, other].iter().all(|node| world.applied(*node) >= removal);
        assert!(world.run_until(FAILOVER, knows).unwrap(), "seed {seed}");
        world.crash(other, None).unwrap();
        world.restart(other).unwrap();
        // If its state machine has kept the removal, it knows that it is alone.
        world.run_until(millis(20), |world| world.leader() == Some(other)).unwrap()
    });
    assert!(led.count() > 5, "hardly anybody has campaigned at once");
}

#[test]
fn a_lease_ends_when_leadership_is_handed_over() {
    let scenario = |mut world: World| {
        let leader = form(&mut world);
        let to = others(&world, leader)[0];
        world.transfer(leader, to)?;
        world.run_until(FAILOVER, |world| world.role(to) == Some(Role::Candidate))?;
        world.split(&[leader]);
        assert!(world.run_until(FAILOVER, |world| world.leader() == Some(to))?);
        let request = world.propose(to)?;
        world.run_until(FAILOVER, |world| done(world, request))?;
        world.read(leader)?;
        world.run_for(millis(100))
    };
    notices(Mutant::LeaseSurvivesTransfer, scenario, 3);
}

#[test]
fn an_isolated_leader_answers_reads_inside_its_lease_only() {
    for seed in 0..20 {
        let mut world = broken(seed, 3, Mutant::None);
        let leader = form(&mut world);
        assert!(world.run_until(FAILOVER, |world| world.status(leader).unwrap().lease_until.is_some()).unwrap());
        world.run_for(millis(150)).unwrap();
        world.split(&[leader]);
        let inside = world.read(leader).unwrap();
        world.run_for(millis(5)).unwrap();
        assert!(done(&world, inside), "seed {seed}: a lease needs no messages");
        world.run_for(millis(520)).unwrap();
        let outside = world.read(leader).unwrap();
        world.run_for(FAILOVER).unwrap();
        assert!(!done(&world, outside), "seed {seed}: the lease has ended");
    }
}

/// Seed 302112: the leader demotes itself. The other voter restarts with that uncommitted entry, and is the only voter
/// in its newest configuration, while the leader's lease is still valid.
#[test]
fn a_voter_that_may_be_the_only_one_waits_for_the_lease_after_a_restart() {
    let held = (0..20).filter(|seed| {
        let mut world = broken(*seed, 2, Mutant::None);
        let leader = form(&mut world);
        let other = others(&world, leader)[0];
        world.run_for(millis(200)).unwrap();
        let last = world.status(leader).unwrap().last;
        world.set_filter(move |from, _, _| from == leader);
        world.change(leader, Change::SetVoters { voters: vec![other] }).unwrap();
        assert!(world.run_until(FAILOVER, |world| holds(world, other, last.term, last.index + 1)).unwrap());
        world.crash(other, None).unwrap();
        world.restart(other).unwrap();
        let has_lease = |world: &World| {
            let until = world.status(leader).and_then(|status| status.lease_until);
            until.is_some() && world.role(leader) == Some(Role::Leader)
        };
        world.run_for(millis(60)).unwrap();
        has_lease(&world) && world.leader() == Some(leader)
    });
    assert_eq!(held.count(), 20, "a second leader inside the lease of the first");
}
