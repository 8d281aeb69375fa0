//! Scripted scenarios for mutants that random seeds do not detect. Both the tests and `cargo xtask mutants` run them.
#![allow(dead_code, clippy::unwrap_used, reason = "shared by several test programs")]

mod copies;
mod damaged_tails;
mod reads;
pub(crate) mod rollbacks;
pub(crate) mod slow_disks;
mod slow_links;

use d_engine_raft::simulator::{Violation, World};
use d_engine_raft::{Body, Change, Mutant, NodeId, Role};

use crate::world::*;

pub(crate) type Checked = Result<(), Box<Violation>>;

/// Seeds that each scenario runs with.
const SEEDS: u64 = 20;

/// A scenario that detects one mutant.
pub(crate) struct Directed {
    pub(crate) breaks: Mutant,
    pub(crate) name: &'static str,
    pub(crate) nodes: u64,
    pub(crate) run: fn(World) -> Checked,
}

/// Every mutant that random seeds do not detect.
pub(crate) const DIRECTED: [Directed; 27] = [
    Directed {
        breaks: Mutant::LineageIsIgnored,
        name: "a_node_that_is_ahead_of_a_rolled_back_majority_stays_out",
        nodes: 3,
        run: rollbacks::a_majority_is_rolled_back,
    },
    Directed {
        breaks: Mutant::FullLeaderHandsOverWithoutQuorum,
        name: "a_full_leader_hands_over_only_once_a_quorum_can_vote",
        nodes: 3,
        run: slow_disks::a_follower_and_then_the_leader_run_out_of_space,
    },
    Directed {
        breaks: Mutant::DamagedTailIsTorn,
        name: "a_node_with_a_damaged_tail_elects_nobody_who_may_lack_it",
        nodes: 3,
        run: damaged_tails::the_other_holder_is_down,
    },
    Directed {
        breaks: Mutant::ContactEndsDoubt,
        name: "a_leader_that_dies_before_it_has_sent_the_tail_ends_no_doubt",
        nodes: 3,
        run: damaged_tails::the_leader_sends_only_heartbeats,
    },
    Directed {
        breaks: Mutant::AnyReportsEndDoubt,
        name: "after_all_reports_only_the_longest_log_wins",
        nodes: 3,
        run: damaged_tails::the_other_holder_reports_but_cannot_campaign,
    },
    Directed {
        breaks: Mutant::CopyIsTrusted,
        name: "an_old_copy_elects_no_leader_that_lacks_a_write",
        nodes: 3,
        run: copies::the_other_holder_is_down,
    },
    Directed {
        breaks: Mutant::CopyKnowsItsTerm,
        name: "a_deposed_leader_commits_nothing_through_a_copy",
        nodes: 3,
        run: copies::a_deposed_leader_gets_writes,
    },
    Directed {
        breaks: Mutant::CopyTrustsAnyLeader,
        name: "a_deposed_leader_serves_no_read_through_a_copy",
        nodes: 3,
        run: copies::a_deposed_leader_gets_reads,
    },
    Directed {
        breaks: Mutant::EchoConfirmsLaterRounds,
        name: "an_echo_confirms_no_later_round",
        nodes: 3,
        run: reads::only_the_first_of_two_rounds_is_echoed,
    },
    Directed {
        breaks: Mutant::RequestConfirmsWithoutQuorum,
        name: "a_request_from_the_leaders_minority_confirms_no_read",
        nodes: 5,
        run: reads::a_follower_reads_in_the_leaders_minority,
    },
    Directed {
        breaks: Mutant::NoStickiness,
        name: "a_voter_that_hears_the_leader_refuses_its_challenger_so_that_leases_hold",
        nodes: 3,
        run: a_challenger_of_a_leader_that_is_heard,
    },
    Directed {
        breaks: Mutant::VoteAtStartInsideLease,
        name: "a_voter_restarted_inside_a_lease_is_asked_at_once_and_refuses",
        nodes: 3,
        run: a_challenger_asks_a_voter_that_has_just_started,
    },
    Directed {
        breaks: Mutant::OwnTimeoutProtectsLease,
        name: "voters_with_shorter_timeouts_protect_the_whole_lease",
        nodes: 3,
        run: followers_restart_with_shorter_timeouts,
    },
    Directed {
        breaks: Mutant::ChangeBeforeOwnTermCommit,
        name: "a_change_before_the_first_commit_of_a_term_is_refused",
        nodes: 4,
        run: two_leaders_change_at_once,
    },
    Directed {
        breaks: Mutant::FormationForgetsLeader,
        name: "a_founder_that_is_formed_again_after_a_loss_of_power_keeps_the_lease_that_it_confirmed",
        nodes: 3,
        run: a_founder_is_formed_again_inside_a_lease,
    },
    Directed {
        breaks: Mutant::PurgedFormationIsForgotten,
        name: "a_founder_that_comes_after_the_first_entry_is_purged_votes_when_it_is_needed",
        nodes: 3,
        run: a_founder_comes_when_the_leader_has_gone,
    },
    Directed {
        breaks: Mutant::LearnerPromotedEmpty,
        name: "a_learner_whose_disk_is_full_from_the_beginning_is_not_promoted",
        nodes: 1,
        run: a_learner_holds_nothing,
    },
    Directed {
        breaks: Mutant::LeaveJointBeforeCommitted,
        name: "voters_that_are_replaced_while_they_are_cut_off_still_count",
        nodes: 3,
        run: voters_are_replaced_behind_their_backs,
    },
    Directed {
        breaks: Mutant::HandOverToEqualDisk,
        name: "equally_slow_disks_keep_their_leader",
        nodes: 3,
        run: slow_disks::all_disks_become_slow,
    },
    Directed {
        breaks: Mutant::OutpacedLeaderStays,
        name: "a_leader_whose_disk_stalls_hands_over_within_700_ms",
        nodes: 3,
        run: slow_disks::the_leaders_disk_stalls,
    },
    Directed {
        breaks: Mutant::LateWritesDoNotAddUp,
        name: "a_leader_with_the_only_slow_disk_hands_over",
        nodes: 3,
        run: slow_disks::only_the_leaders_disk_is_slow,
    },
    Directed {
        breaks: Mutant::StalledLeaderWaitsForCommit,
        name: "a_stalled_leader_hands_over_even_if_nothing_commits",
        nodes: 3,
        run: slow_disks::a_follower_needs_the_stalled_disk,
    },
    Directed {
        breaks: Mutant::ElectionIgnoresDiskTime,
        name: "slow_disks_elect_a_leader_in_one_election",
        nodes: 3,
        run: slow_disks::the_leader_of_slow_disks_dies,
    },
    Directed {
        breaks: Mutant::ElectionsWithoutBackoff,
        name: "elections_back_off_until_a_slow_vote_arrives",
        nodes: 3,
        run: slow_disks::a_fast_candidate_needs_a_slow_voter,
    },
    Directed {
        breaks: Mutant::RequestsIgnoreDiskTime,
        name: "promotions_and_transfers_wait_for_slow_disks",
        nodes: 3,
        run: slow_disks::an_operator_changes_a_slow_cluster,
    },
    Directed {
        breaks: Mutant::PartialMessageIsSilence,
        name: "a_large_entry_on_a_slow_link_keeps_its_leader",
        nodes: 3,
        run: slow_links::a_large_entry_crosses_a_slow_link,
    },
    Directed {
        breaks: Mutant::PartialMessageConfirmsReads,
        name: "a_partial_message_confirms_no_read_and_extends_no_lease",
        nodes: 3,
        run: slow_links::a_read_waits_behind_a_large_entry,
    },
];

impl Directed {
    /// The first seed that detects the mutant, with the steps that it took.
    pub(crate) fn first_find(&self) -> Option<(u64, u64, Box<Violation>)> {
        let mut steps = 0;
        (0..SEEDS).find_map(|seed| {
            let violation = (self.run)(broken(seed, self.nodes, self.breaks)).err()?;
            steps += violation.step;
            Some((seed, steps, violation))
        })
    }
}

/// Runs the scenario for `mutant` with [`notices`].
pub(crate) fn a_director_notices(mutant: Mutant) {
    let directed = DIRECTED.iter().find(|directed| directed.breaks == mutant).unwrap();
    notices(mutant, directed.run, directed.nodes);
}

/// Asserts that every seed passes without the mutant, and that some seed fails with it.
pub(crate) fn notices(mutant: Mutant, scenario: impl Fn(World) -> Checked, nodes: u64) {
    for seed in 0..SEEDS {
        scenario(broken(seed, nodes, Mutant::None)).unwrap_or_else(|violation| panic!("{violation:?}"));
    }
    let found = (0..SEEDS).filter(|seed| scenario(broken(*seed, nodes, mutant)).is_err()).count();
    assert!(found > 0, "{mutant:?} is not noticed");
}

fn a_challenger_of_a_leader_that_is_heard(world: World) -> Checked {
    challenge(world, |_, _| Ok(()))
}

fn a_challenger_asks_a_voter_that_has_just_started(world: World) -> Checked {
    challenge(world, |world, node| {
        world.crash(node, None)?;
        world.restart(node)
    })
}

/// A node that does not hear from the leader campaigns, and the leader is then cut off. `meanwhile` acts on the third
/// node while the vote request is in flight.
fn challenge(mut world: World, meanwhile: impl Fn(&mut World, NodeId) -> Checked) -> Checked {
    let leader = form(&mut world);
    let [challenger, third] = others(&world, leader)[..] else { unreachable!() };
    world.cut(leader, challenger);
    world.run_until(MINUTE, |world| world.role(challenger) == Some(Role::PreCandidate))?;
    world.cut(challenger, leader);
    world.cut(third, leader);
    meanwhile(&mut world, third)?;
    world.run_until(FAILOVER * 2, |world| world.leader() == Some(challenger))?;
    let request = world.propose(challenger)?;
    world.run_until(FAILOVER, |world| done(world, request))?;
    // Must not be answered from the old leader's state.
    world.read(leader)?;
    world.run_for(millis(100))
}

/// The followers' own election timeouts become shorter than the leader's lease, and then the leader is cut off.
fn followers_restart_with_shorter_timeouts(mut world: World) -> Checked {
    let leader = form(&mut world);
    for node in others(&world, leader) {
        world.set_election_timeout(node, millis(150), millis(250));
        world.crash(node, None)?;
        world.restart(node)?;
        world.run_for(millis(300))?;
    }
    world.split(&[leader]);
    assert!(write_elsewhere(&mut world, leader).is_some());
    // Must not be answered from the old leader's state.
    world.read(leader)?;
    world.run_for(millis(5))
}

/// Node 2 is welcomed and confirms a lease while its first entry waits for the disk. It loses power, gets that entry
/// again from the third founder, and is immediately asked for its vote.
fn a_founder_is_formed_again_inside_a_lease(mut world: World) -> Checked {
    assert!(world.run_until(MINUTE, |world| world.incarnation(2).is_some())?);
    world.stall_disk(2);
    let leads_by_lease = |world: &World| {
        world.leader().and_then(|leader| world.status(leader)).is_some_and(|status| status.lease_until.is_some())
    };
    assert!(world.run_until(MINUTE, leads_by_lease)?, "the two others are a majority");
    let Some(leader) = world.leader().filter(|leader| *leader != 2) else { return Ok(()) };
    let other = 4 - leader;
    world.cut(leader, other);
    world.cut(other, leader);
    world.run_for(millis(1_000))?;
    if world.leader() != Some(leader) {
        return Ok(());
    }
    world.crash(2, Some(0))?;
    world.split(&[leader]);
    world.restart(2)?;
    if world.run_until(FAILOVER, |world| world.role(other) == Some(Role::Leader))? {
        world.propose(other)?;
        world.run_for(millis(15))?;
        // Must not be answered from the old leader's state.
        world.read(leader)?;
        world.run_for(millis(5))?;
    }
    Ok(())
}

/// Node 3 reports that it is empty, and then receives nothing more. The other two continue without it and purge the
/// first entry, and then one of them is lost.
fn a_founder_comes_when_the_leader_has_gone(mut world: World) -> Checked {
    world.set_filter(|_, to, message| to != 3 || matches!(message.body, Body::FormationProbe));
    let serves = |world: &World| world.leader().is_some() && [1, 2].iter().all(|node| world.applied(*node) >= 2);
    assert!(world.run_until(MINUTE, serves)?, "the two others are a majority");
    // A purged log still remembers the first entry's configuration, unless another one follows.
    add_learner(&mut world);
    purge(&mut world, 1);
    purge(&mut world, 2);
    let Some(leader) = world.leader() else { return Ok(()) };
    world.lose_for_good(leader)?;
    world.settle()
}

/// The operator tries to promote a new learner whose disk accepts no entries.
fn a_learner_holds_nothing(mut world: World) -> Checked {
    let leader = form(&mut world);
    let node = world.join()?;
    assert!(world.run_until(MINUTE, |world| world.incarnation(node).is_some())?);
    world.fill_disk_for_good(node);
    let added = learner(&world, node);
    change(&mut world, &added);
    world.run_for(millis(300))?;
    world.change(leader, Change::Promote { node })?;
    world.run_for(FAILOVER)?;
    world.settle()
}

/// The leader and two learners become the voters, and the two demoted voters never learn of it.
fn voters_are_replaced_behind_their_backs(mut world: World) -> Checked {
    form(&mut world);
    let learners = [add_learner(&mut world), add_learner(&mut world)];
    world.run_for(millis(200))?;
    let Some(leader) = world.leader() else { return Ok(()) };
    let leaving: Vec<NodeId> = (1..=3).filter(|node| *node != leader).collect();
    world.split(&leaving);
    world.change(leader, Change::SetVoters { voters: vec![leader, learners[0], learners[1]] })?;
    world.run_for(millis(200))?;
    world.propose(leader)?;
    if world.run_until(FAILOVER * 2, |world| world.leader().is_some_and(|node| leaving.contains(&node)))? {
        let elected = world.leader().unwrap_or(leader);
        world.propose(elected)?;
        world.run_for(FAILOVER)?;
    }
    world.heal();
    world.settle()
}

/// The 2015 single-server change bug: two leaders each change one voter, starting from the same configuration.
fn two_leaders_change_at_once(mut world: World) -> Checked {
    elect(&mut world, 1, |_, _, _| true);
    assert!(world.run_until(MINUTE, |world| (1..=4).all(|node| world.applied(node) >= 2))?);
    world.set_filter(|_, _, message| !is_campaign(message) && entries_term(message).is_none());
    let (term, index) = world.status(1).map(|status| (status.term, status.last.index + 1)).unwrap();
    world.change(1, Change::Remove { node: 4 })?;
    assert!(world.run_until(MINUTE, |world| holds(world, 1, term, index))?);
    world.crash(1, Some(0))?;
    elect(&mut world, 2, |_, to, message| entries_term(message).is_none() || to == 4);
    world.change(2, Change::Remove { node: 3 })?;
    world.run_for(millis(200))?;
    world.crash(2, None)?;
    world.crash(4, None)?;
    world.restart(1)?;
    world.clear_filter();
    if world.run_until(FAILOVER * 2, |world| world.leader() == Some(1))? {
        world.propose(1)?;
    }
    world.restart(2)?;
    world.restart(4)?;
    world.settle()
}
