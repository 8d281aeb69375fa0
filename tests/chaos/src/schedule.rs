//! The order of the faults, which the seed alone decides.

use std::fmt;

use clap::ValueEnum;
use fastrand::Rng;

use crate::network::Id;

/// The node that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// The leader at that moment.
    Leader,
    /// The node after the leader.
    Follower,
    Node(Id),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "lower")]
pub(crate) enum Kind {
    /// kill -9, and a restart.
    Kill,
    /// kill -9 of all nodes, and a restart of all.
    KillAll,
    /// SIGSTOP, then SIGCONT.
    Pause,
    /// No messages from or to other nodes.
    Isolate,
    /// No messages to other nodes.
    Mute,
    /// No messages from other nodes.
    Deaf,
    /// No messages between it and one other node.
    Cut,
    /// Leadership is transferred to it.
    Transfer,
    /// It takes a snapshot.
    Snapshot,
    /// It is wiped and replaced by an empty node of the same id, in one membership change.
    Replace,
    /// It is wiped, removed, added as a learner, and promoted.
    Readd,
    /// It cannot open another file descriptor.
    Descriptors,
    /// It is killed and restarted at another address.
    Elsewhere,
    /// All are killed and restarted at other addresses.
    AllElsewhere,
    /// All are killed and restarted at other addresses, which are names whose lookup takes 1.5 s.
    SlowNames,
    /// It is isolated, and another node is killed meanwhile.
    CutAndKill,
    /// It is isolated while another node is paused.
    CutAndPause,
    /// The leader is killed, and then its successor.
    KillSuccessor,
    /// The leader is isolated, and its successor paused.
    PauseSuccessor,
    /// It is killed while it takes a snapshot.
    KillInSnapshot,
    /// It is killed while leadership is transferred to it.
    KillInTransfer,
    /// It is wiped and replaced, and killed while it catches up.
    KillInReplace,
    /// Each of its fsyncs takes 700 ms (with --degraded).
    SlowDisk,
    /// Each fsync of every node takes 700 ms (with --degraded).
    SlowDisks,
    /// None of its fsyncs completes (with --degraded).
    StalledDisk,
    /// Its connections to other nodes carry 1 Mbit/s (with --degraded).
    Narrow,
    /// It restarts with an empty directory and stays among the clients' endpoints; it is replaced later (with --degraded).
    Empty,
    /// It is paused until the leader has purged the entries that it lacks, and then installs a snapshot (with --memory-mib).
    Lag,
    /// It is killed, and bytes of its log change (with --damage).
    FlipLog,
    /// The same for its hard state (with --damage).
    FlipHardState,
    /// The same for its key-value data (with --damage).
    FlipState,
    /// The same for a snapshot (with --damage).
    FlipSnapshot,
    /// The same for a small file at the top of its directory (with --damage).
    FlipLabel,
    /// It restarts with an empty directory and unchanged flags (with --damage).
    Erase,
    /// A value in its files changes, and the checksums stay valid (with --damage).
    Alter,
    /// A value is altered, and it is killed at each step of the repair (with --damage).
    KillInRepair,
    /// Its log and hard state are overwritten, and it is killed at each step of the rejoin (with --damage).
    KillInRejoin,
}

impl Kind {
    /// The name in flags and in the report.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Whether a second fault begins before the first has ended.
    pub(crate) fn is_overlap(self) -> bool {
        OVERLAPS.contains(&self)
    }

    /// Whether it damages a directory, which the cluster must repair.
    pub(crate) fn is_damage(self) -> bool {
        DAMAGE.contains(&self) && !KINDS.contains(&self)
    }

    /// Whether it wipes a directory or changes the membership.
    pub(crate) fn changes_members(self) -> bool {
        matches!(self, Self::Replace | Self::Readd | Self::KillInReplace | Self::Empty) || self.is_damage()
    }
}

/// The kinds that are two overlapping faults.
pub(crate) const OVERLAPS: [Kind; 7] = [
    Kind::CutAndKill,
    Kind::CutAndPause,
    Kind::KillSuccessor,
    Kind::PauseSuccessor,
    Kind::KillInSnapshot,
    Kind::KillInTransfer,
    Kind::KillInReplace,
];

/// One fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) target: Target,
    pub(crate) lasts_ms: u64,
    /// Time without a fault afterwards.
    pub(crate) rest_ms: u64,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?} for {} ms", self.kind, self.target, self.lasts_ms)
    }
}

/// The faults of each round; their order differs from round to round.
pub(crate) const KINDS: [Kind; 26] = [
    Kind::Kill,
    Kind::Pause,
    Kind::Isolate,
    Kind::Mute,
    Kind::Deaf,
    Kind::Cut,
    Kind::Transfer,
    Kind::Snapshot,
    Kind::Kill,
    Kind::KillAll,
    Kind::Isolate,
    Kind::Replace,
    Kind::Transfer,
    Kind::Readd,
    Kind::Pause,
    Kind::Descriptors,
    Kind::Elsewhere,
    Kind::AllElsewhere,
    Kind::SlowNames,
    Kind::CutAndKill,
    Kind::CutAndPause,
    Kind::KillSuccessor,
    Kind::PauseSuccessor,
    Kind::KillInSnapshot,
    Kind::KillInTransfer,
    Kind::KillInReplace,
];

/// The faults of a round with `--degraded`. Each leaves a healthy majority.
pub(crate) const DEGRADED: [Kind; 11] = [
    Kind::Kill,
    Kind::Pause,
    Kind::Isolate,
    Kind::Mute,
    Kind::Deaf,
    Kind::Cut,
    Kind::SlowDisk,
    Kind::SlowDisks,
    Kind::StalledDisk,
    Kind::Narrow,
    Kind::Empty,
];

/// The faults of a round with `--memory-mib`. Each makes a node write, load or install its whole state.
pub(crate) const MEMORY: [Kind; 4] = [Kind::Lag, Kind::Kill, Kind::Snapshot, Kind::Replace];

/// The faults of a round with `--damage`. A restart of all nodes makes them read what the repairs have written.
pub(crate) const DAMAGE: [Kind; 11] = [
    Kind::FlipLog,
    Kind::FlipHardState,
    Kind::FlipState,
    Kind::FlipSnapshot,
    Kind::FlipLabel,
    Kind::Erase,
    Kind::Alter,
    Kind::KillInRepair,
    Kind::KillInRejoin,
    Kind::KillAll,
    Kind::Isolate,
];

/// The faults of a round in which each kind hits the leader once and a follower once.
pub(crate) fn round_of(kinds: &[Kind], rng: &mut Rng) -> Vec<Fault> {
    let mut faults = Vec::new();
    for &kind in kinds {
        for target in [Target::Leader, Target::Follower] {
            faults.push(Fault { kind, target, lasts_ms: rng.u64(200..1_800), rest_ms: rng.u64(200..900) });
        }
    }
    rng.shuffle(&mut faults);
    faults
}

/// The faults of one round.
pub(crate) fn round(rng: &mut Rng, nodes: u64) -> Vec<Fault> {
    let mut kinds = KINDS;
    rng.shuffle(&mut kinds);
    let fault = |kind: Kind| {
        let node = Target::Node(rng.u64(1..=nodes));
        let target = if rng.bool() { Target::Leader } else { node };
        // Leadership is not transferred to the leader, and a change of the membership names a node.
        let needs_node = kind.changes_members() || matches!(kind, Kind::Transfer | Kind::KillInTransfer);
        let target = if needs_node { node } else { target };
        Fault { kind, target, lasts_ms: rng.u64(200..1_800), rest_ms: rng.u64(200..900) }
    };
    kinds.map(fault).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_faults_again_and_every_kind_in_each_round() {
        let rounds = |seed| {
            let mut rng = Rng::with_seed(seed);
            [round(&mut rng, 3), round(&mut rng, 3)]
        };
        assert_eq!(rounds(7), rounds(7));
        assert_ne!(rounds(7), rounds(8));
        for kind in KINDS {
            assert!(rounds(7).iter().all(|round| round.iter().any(|fault| fault.kind == kind)));
        }
    }

    #[test]
    fn every_kind_belongs_to_a_round() {
        let mut rng = Rng::with_seed(7);
        let faults = [round(&mut rng, 3), round_of(&[&DEGRADED[..], &MEMORY, &DAMAGE].concat(), &mut rng)].concat();
        for kind in Kind::value_variants() {
            assert!(faults.iter().any(|fault| fault.kind == *kind), "{kind:?}");
        }
    }
}
