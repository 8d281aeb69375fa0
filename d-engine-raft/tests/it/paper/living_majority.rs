//! What a live majority needs to elect and keep a leader: members with an empty log vote (§3.4), learners prove that
//! their disks accept entries (§4.2.1), a removed leader responds to every request (§4.2.2), and diverged logs converge
//! quickly (§3.5).

use std::collections::BTreeMap;

use d_engine_core::MemberKind::{Learner, Voter};
use d_engine_core::{Entry, EntryKind, LogId, Membership};
use d_engine_raft::{Answer, AppendOutcome, Body, Change, Rejection, Role};

use super::node::{CLUSTER, Node, append, id, incarnation, membership, millis, voters};

/// Node 1, a voter with an empty log, after node 2 has welcomed it.
fn greeted() -> Node {
    let mut node = Node::empty();
    node.drain();
    node.persist();
    node.hear(2, 3, Body::Welcome { cluster: CLUSTER, receiver: incarnation(1) });
    node
}

#[test]
fn a_greeted_member_votes_although_its_log_is_empty() {
    let mut node = greeted();
    assert_eq!(node.ask_vote(3, 4, id(3, 9)).votes(), [false; 0], "the greeting and the vote are not durable yet");
    assert_eq!(node.persist().votes(), [true]);
    assert!(!node.votes_for(2, 4, id(3, 9)), "one vote a term");
    node.restart();
    assert!(!node.votes_for(2, 4, id(3, 9)), "nor another one after a loss of power");
    assert!(node.votes_for(2, 5, id(3, 9)));
    assert_eq!(node.hear(3, 5, Body::PreVote { next_term: 6, round: 1, last: id(3, 9) }).pre_votes(), [true]);
    node.store(2, 5, append(LogId::default(), &[], 0));
    assert_eq!(node.hear(3, 5, Body::PreVote { next_term: 6, round: 2, last: id(3, 9) }).pre_votes(), [false]);
}

#[test]
fn a_directory_that_belongs_to_no_cluster_votes_for_nobody() {
    let mut node = Node::empty();
    node.drain();
    node.persist();
    assert!(!node.votes_for(3, 4, id(3, 9)));
}

/// A founder that was down while the others formed the cluster and purged the first entry sends a probe.
#[test]
fn a_member_that_never_got_the_first_entry_is_greeted_by_every_other_one() {
    for members in [voters(3), membership(&[(1, Voter), (2, Voter)])] {
        let mut node = Node::behind_snapshot(id(2, 50), &members, &[2]);
        let said = node.hear(3, 0, Body::FormationProbe);
        let expected = match members.member(3) {
            Some(_) => Body::Welcome { cluster: CLUSTER, receiver: incarnation(3) },
            None => Body::FormationRefused,
        };
        assert_eq!(said.messages(), [(3, &expected)]);
    }
}

fn leader_with_learner() -> Node {
    let mut node = Node::with_members(&membership(&[(1, Voter), (2, Learner)]), &[1; 20]);
    node.lead();
    node.persist();
    node
}

const PROMOTION: Change = Change::Promote { node: 2 };

#[test]
fn a_learner_that_has_acknowledged_no_entry_is_not_promoted() {
    let mut node = leader_with_learner();
    node.accepts(2, 0);
    assert_eq!(
        node.change(1, PROMOTION).refusals(),
        ["node 2 has replicated only 0 of 22 entries; promote it once it has caught up"]
    );
    node.accepts(2, 22);
    assert_eq!(node.change(2, PROMOTION).refusals(), [""; 0]);
}

#[test]
fn a_learner_whose_disk_takes_nothing_any_more_is_not_promoted() {
    let mut node = leader_with_learner();
    node.accepts(2, 21);
    node.accepts(2, 22);
    node.propose(1);
    node.persist();
    node.reply(2, AppendOutcome::Pending);
    node.wait(millis(600));
    assert_eq!(node.change(2, PROMOTION).refusals(), [""; 0], "its acknowledgement may be on the way");
    assert!(node.wait(millis(600)).refusals()[0].contains("22 of 23 entries"));
    node.accepts(2, 23);
    assert_eq!(node.change(3, PROMOTION).refusals(), [""; 0]);
}

#[test]
fn a_removed_leader_commits_what_it_took_behind_its_removal_and_lets_another_lead_at_once() {
    let mut node = Node::leader(3, &[]);
    let last = node.status().last.index;
    node.change(1, Change::Remove { node: 1 });
    node.propose(2);
    node.persist();
    node.accepts(2, last + 1);
    let removed = node.accepts(3, last + 1);
    assert!(removed.answers().contains(&&Answer::Changed { id: 1, index: last + 1 }));
    assert_eq!(node.role(), Role::Leader, "a write waits for its answer");
    assert_eq!(node.propose(3).rejections(), [&Rejection::HandingOver]);
    node.accepts(2, last + 2);
    let out = node.accepts(3, last + 2);
    assert_eq!((out.applies(), node.role()), (Some(last + 2), Role::Follower));
    assert!(out.messages().iter().any(|(_, body)| matches!(body, Body::TimeoutNow { .. })), "{out:?}");
}

/// The response to a probe, with a hint as in §3.5, from a follower whose `log` maps indexes to terms.
fn answer(log: &BTreeMap<u64, u64>, prev: LogId) -> AppendOutcome {
    if prev.index == 0 || log.get(&prev.index) == Some(&prev.term) {
        return AppendOutcome::Accepted { matched: prev.index };
    }
    let newest = log.range(..=prev.index).rev().find(|(_, term)| **term <= prev.term);
    let hint = newest.map_or(LogId::default(), |(index, term)| id(*term, *index));
    AppendOutcome::Rejected { prev: prev.index, hint }
}

/// Returns how many probes a leader needs before it replicates, and the first index that it then sends. `ours` and
/// `theirs` are the terms after the first entry in the leader's and the follower's log.
fn probes(ours: &[u64], theirs: &[u64]) -> (usize, u64) {
    let mut node = Node::with_log(2, ours);
    let log: BTreeMap<u64, u64> = (2..).zip(theirs.iter().copied()).chain([(1, 1)]).collect();
    let mut out = node.lead();
    for probe in 1.. {
        if let Some((_, prev, _)) = out.entries().first() {
            return (probe - 1, prev.index + 1);
        }
        let prev = out.heartbeats().last().expect("a leader goes on probing").1.prev;
        out = node.reply(2, answer(&log, prev));
    }
    unreachable!()
}

#[test]
fn thousands_of_conflicting_terms_take_few_round_trips() {
    let common = [1; 100];
    let terms = |first: u64| (0..3_000).map(move |count| 2 + first + 2 * count);
    let ours: Vec<_> = common.into_iter().chain(terms(0)).collect();
    let theirs: Vec<_> = common.into_iter().chain(terms(1)).collect();
    let (trips, first) = probes(&ours, &theirs);
    assert!(trips <= 20 && first <= 102, "{trips} round trips, entries from {first} on");
}

#[test]
fn probes_that_skip_terms_do_not_send_large_terms_again() {
    // 40 short terms conflict after a common term of 100,000 entries.
    let common = vec![1; 100_000];
    let terms = |first: u64| (0..40).map(move |count| 2 + first + 2 * count);
    let ours: Vec<_> = common.iter().copied().chain(terms(0)).collect();
    let theirs: Vec<_> = common.iter().copied().chain(terms(1)).collect();
    let (trips, first) = probes(&ours, &theirs);
    assert!(trips <= 30 && first > 95_000, "{trips} round trips, entries from {first} on");
}

#[test]
fn a_follower_that_is_only_behind_takes_two_probes() {
    assert_eq!(probes(&vec![1; 50_000], &[1; 10]), (2, 12));
}

/// A member's responses count for a lease once it has the configuration with the shared election timeout. It protects
/// the leader for that timeout, regardless of its own setting.
#[test]
fn voters_protect_a_leader_for_the_timeout_that_they_share() {
    let mut node = Node::with_log(3, &[]);
    node.config.election_timeout_min = millis(300);
    node.config.election_timeout_max = millis(600);
    node.restart();
    node.store(2, 2, append(id(1, 1), &[2], 0));
    assert!(node.raft.poll_timeout().unwrap() >= node.now + millis(500), "nor does it campaign earlier");
    node.now += millis(400);
    assert!(!node.votes_for(3, 3, id(2, 9)), "500 ms are shared");
    node.now += millis(101);
    assert!(node.votes_for(3, 3, id(2, 9)));
}

#[test]
fn a_leader_shares_its_own_timeout_so_that_it_can_be_changed_node_by_node() {
    let mut node = Node::with_log(1, &[]);
    node.config.election_timeout_min = millis(800);
    node.restart();
    node.lead_and_commit();
    node.wait(millis(200));
    assert_eq!(node.status().membership.settings.election_timeout_min_ms, 800);
    let entries = node.pending.iter().flat_map(|write| &write.entries);
    let shared = entries.filter(|entry| entry.kind == EntryKind::Membership).map(|entry: &Entry| &entry.data);
    let shared: Vec<_> =
        shared.map(|data| Membership::decode(data).unwrap().settings.election_timeout_min_ms).collect();
    assert_eq!(shared, [800], "once");
}

#[test]
fn a_node_that_waits_to_join_does_not_help_founders_to_form_a_cluster() {
    let mut node = Node::empty();
    node.drain();
    node.persist();
    assert!(node.hear(2, 0, Body::FormationProbe).messages().is_empty());
}
