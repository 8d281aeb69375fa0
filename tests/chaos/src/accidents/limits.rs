//! The table of limits: trials that cannot satisfy a rule, and the outcome that they must have instead.

use super::catalog::Harm;
use super::plan::{Layout, Trial};
use super::site::NODES;
use crate::network::Id;

pub(super) struct Limit {
    pub(super) name: &'static str,
    pub(super) reason: &'static str,
    pub(super) outcome: &'static str,
    /// Receives the trial, and whether automatic repair is on.
    applies: fn(&Trial, bool) -> bool,
    allows: &'static [Allowance],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Allowance {
    /// The cluster may stay unhealthy, if `status` and `doctor` fail and name the cause.
    Operator,
    /// The victims may serve the flipped value until a check finds it.
    WrongValue,
    /// The write in the damaged batch may be lost.
    LastWrite,
    /// A second cluster may serve while the accidents last.
    SecondCluster,
    /// The nodes may end as one new, empty cluster.
    NewCluster,
    /// A clone may be accepted as the member. A race decides that, so such a run is not compared with the one without repair.
    MoveToClone,
}

use Allowance::{LastWrite, MoveToClone, NewCluster, Operator, SecondCluster, WrongValue};

const DISPUTE: &str = "a bit flips in one node, and another differs or loses data";
const NEEDS_OPERATOR: &str = "status and doctor fail and name the cause";

pub(super) const LIMITS: &[Limit] = &[
    Limit {
        name: "a node loses data while repair is off",
        reason: "the operator has chosen to replace such nodes by hand",
        outcome: NEEDS_OPERATOR,
        applies: |trial, repairs| !repairs && losses(trial) > 0,
        allows: &[Operator],
    },
    Limit {
        name: "a majority loses data",
        reason: "the rest cannot know that it has every acknowledged write",
        outcome: NEEDS_OPERATOR,
        applies: |trial, _| {
            trial.victims(|accident| accident.harm.is_loss() && accident.harm != Harm::Diverged).len() > 1
        },
        allows: &[Operator],
    },
    Limit {
        name: "a single node with snapshot.checkpoints loses data",
        reason: "it keeps no second copy",
        outcome: "it says that it needs a peer or a backup, and deletes nothing",
        applies: |trial, _| trial.layout == Layout::Alone && trial.harmed(Harm::DamagedTail).is_empty(),
        allows: &[Operator],
    },
    Limit {
        name: "a single node loses its last batch",
        reason: "it keeps no second copy",
        outcome: "it serves nothing until an operator runs log accept-loss",
        applies: |trial, _| trial.layout == Layout::Alone && !trial.harmed(Harm::DamagedTail).is_empty(),
        allows: &[Operator],
    },
    Limit {
        name: DISPUTE,
        reason: "no majority can tell which of the remaining states is correct; a node also differs once it has installed a \
                 diverged leader's snapshot",
        outcome: "checks end with no_majority, a node without data waits and says why, and status and doctor fail",
        applies: |trial, _| {
            // The snapshot of a diverged leader makes its receiver differ too.
            let differing = trial.victims(|accident| accident.harm.is_loss() || accident.needs_snapshot);
            (differing.len() > 1 || trial.any(|accident| accident.adds_node))
                && !trial.harmed(Harm::Diverged).is_empty()
        },
        allows: &[Operator],
    },
    Limit {
        name: "a majority loses the last batch",
        reason: "no copy of its writes may be left",
        outcome: "only the writes in that batch are lost",
        applies: |trial, _| losses(trial) > 1 && !trial.harmed(Harm::DamagedTail).is_empty(),
        allows: &[LastWrite],
    },
    Limit {
        name: "a bit flips in memory",
        reason: "only a consistency check can find it",
        outcome: "the wrong value is served until then, and never by a node that no accident has hit",
        applies: |trial, _| !trial.harmed(Harm::Diverged).is_empty(),
        allows: &[WrongValue],
    },
    Limit {
        name: "a founder that lists no peers is reinstalled",
        reason: "until a member reaches it, nothing distinguishes this from its first start",
        outcome: "its new cluster stops serving once a member reaches it, and status and doctor name the cause",
        applies: |trial, _| trial.layout == Layout::Grown && trial.harmed(Harm::Reinstalled).contains(&1),
        allows: &[SecondCluster, Operator],
    },
    Limit {
        name: "all machines are reinstalled",
        reason: "nothing of the cluster is left",
        outcome: "they form one new, empty cluster",
        applies: |trial, _| trial.harmed(Harm::Reinstalled).len() == 3,
        allows: &[SecondCluster, NewCluster],
    },
    Limit {
        name: "a clone runs while its original is down or cut off",
        reason: "the others cannot distinguish it from a member that has moved",
        outcome: NEEDS_OPERATOR,
        applies: |trial, _| trial.harmed(Harm::Cloned).iter().any(|node| trial.hit_twice().contains(node)),
        allows: &[Operator, MoveToClone],
    },
    Limit {
        name: "a clone runs while every intact copy of the last batch is down",
        reason: "it votes as its original, without knowing that the original has acknowledged the batch",
        outcome: "only the writes in that batch are lost, and status and doctor fail and name the cause",
        applies: |trial, _| !trial.harmed(Harm::Cloned).is_empty() && !trial.harmed(Harm::DamagedTail).is_empty(),
        allows: &[LastWrite, Operator, MoveToClone],
    },
];

/// The number of nodes that lose data.
fn losses(trial: &Trial) -> usize {
    trial.victims(|accident| accident.harm.is_loss()).len()
}

/// The rows that apply to one run of a trial.
pub(super) struct Limits(Vec<&'static Limit>);

impl Limits {
    pub(super) fn of(trial: &Trial, repairs: bool) -> Self {
        Self(LIMITS.iter().filter(|limit| (limit.applies)(trial, repairs)).collect())
    }

    /// Adds the row for a node that turns out to need the snapshot of a diverged leader.
    pub(super) fn add_dispute(&mut self) {
        self.0.extend(LIMITS.iter().find(|limit| limit.name == DISPUTE));
    }

    pub(super) fn allow(&self, allowance: Allowance) -> bool {
        self.0.iter().any(|limit| limit.allows.contains(&allowance))
    }

    /// The nodes that may serve the flipped value. Any victim, and a node that joins, may have received it in a snapshot.
    pub(super) fn may_diverge(&self, trial: &Trial) -> Vec<Id> {
        let joined = trial.any(|accident| accident.adds_node).then_some(NODES.len() as Id + 1);
        trial.victims(|_| true).into_iter().chain(joined).filter(|_| self.allow(WrongValue)).collect()
    }

    pub(super) fn names(&self) -> Vec<&'static str> {
        self.0.iter().map(|limit| limit.name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan;
    use super::*;

    #[test]
    fn every_row_applies_to_a_trial_and_none_excuses_an_accident_that_leaves_the_data_intact() {
        let trials = [plan::singles(None), plan::pairs(None)].concat();
        for limit in LIMITS {
            assert!(trials.iter().any(|trial| (limit.applies)(trial, false)), "{}", limit.name);
        }
        for trial in trials.iter().filter(|trial| losses(trial) == 0 && trial.harmed(Harm::Cloned).is_empty()) {
            assert!([false, true].iter().all(|repairs| Limits::of(trial, *repairs).names().is_empty()), "{trial}");
        }
    }

    #[test]
    fn the_manual_lists_every_limit() {
        let manual = include_str!("../../../../docs/verification.md").replace('`', "").to_lowercase();
        for Limit { name, reason, outcome, .. } in LIMITS {
            assert!(manual.contains(&format!("| {name} | {reason} | {outcome} |")), "{name}");
        }
    }

    #[test]
    fn a_diverged_and_an_emptied_node_need_an_operator_although_a_majority_has_its_data() {
        let limits = Limits::of(&"grown:flipped-state@leader+emptied@follower".parse().unwrap(), true);
        assert!(limits.allow(Operator) && !limits.names().contains(&"a majority loses data"));
    }

    #[test]
    fn a_clone_may_be_accepted_only_if_its_original_is_hit_too() {
        let may_move = |trial: &str| Limits::of(&trial.parse().unwrap(), true).allow(MoveToClone);
        assert!(may_move("cloned@leader+killed@leader"));
        assert!(!may_move("cloned@leader+killed@follower"));
        assert!(!may_move("cloned@leader+flipped-state@follower"));
    }

    #[test]
    fn a_clone_excuses_a_lost_write_only_together_with_the_loss_of_the_last_batch() {
        let may_lose = |trial: &str| Limits::of(&trial.parse().unwrap(), true).allow(LastWrite);
        assert!(may_lose("cloned@leader+damaged-tail@follower"));
        assert!(!may_lose("cloned@leader+killed@leader"));
        assert!(!may_lose("cloned@leader+damaged-log@follower"));
        assert!(!may_lose("damaged-tail@follower"));
    }

    #[test]
    fn with_repair_on_the_loss_of_one_volume_needs_no_operator() {
        let trial = "grown:emptied@leader+killed@follower".parse().unwrap();
        assert_eq!([false, true].map(|repairs| Limits::of(&trial, repairs).allow(Operator)), [true, false]);
    }
}
