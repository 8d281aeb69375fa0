//! The conditions that a node can be in, and how each is detected.
//!
//! To add one, give it a variant and an arm in [`Moment::find`]. Then list it in [`Condition::FAILURES`] if the status reports it, in
//! [`Condition::UNREADY`] if it only makes the node unready, and in each gate that it closes. `find` runs on request threads and must not
//! block, so a task stores any fact that needs I/O.
//!
//! Only a failure appears in the status and the events, and is seen by other members. An unready node also delays its readiness under
//! systemd, refuses new etcd watches from the current revision, and holds back the first progress report of a new watch.

use std::cell::OnceCell;
use std::sync::atomic::Ordering;

use d_engine_api::admission::AccessState;
use d_engine_api::{FailureKind, Problem, TransferProgress};
use d_engine_raft::{NodeId, Role, Status};

use crate::node_core::{NodeCore, key_value};
use crate::space::level::Level;
use crate::view::Stall;

/// Something that is wrong with a node. Of several failures, the one that is declared first is the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    /// It has stopped until it is restarted.
    Failed,
    /// Its writes wait for space or another resource, so it neither votes nor acknowledges entries.
    WritesBlocked,
    Removed,
    Superseded,
    NotAdmitted,
    Rejoining,
    /// The other members have refused its data directory.
    DirectoryRefused,
    /// Its disk is nearly full, and has no room for entries that the others have committed.
    LeftBehind,
    /// Its disk is nearly full, but it still votes and applies entries.
    NearlyFull,
    /// It has no room for the snapshot that it needs.
    NoRoomForSnapshot,
    /// It stays out of elections, because it has discarded a damaged log tail.
    InDoubt,
    /// It waits to found or join a cluster, and knows for what.
    Waiting,
    Stalled,
    ShuttingDown,
    /// It belongs to no cluster, or knows no leader.
    NoLeader,
    CatchingUp,
    /// Its restored state awaits the jump of its revision.
    AwaitsJump,
    /// The cluster has moved on to a version of the application that it cannot run.
    AppRetired,
    /// It does not know the cluster's current users.
    AccessUnknown,
    /// It is new in an existing cluster, and holds none of that cluster's states yet.
    NoState,
    /// Its state is half replaced by a snapshot.
    Installing,
    /// Its state machine is loading a snapshot, so a read would block a runtime thread.
    Loading,
    /// It has had no leader for longer than elections take.
    Stranded,
    /// It receives no new changes.
    CutOff,
}

impl Condition {
    /// The conditions that the status reports as its failure, in the order of the text.
    pub(super) const FAILURES: &[Self] = &[
        Self::Failed,
        Self::DirectoryRefused,
        Self::WritesBlocked,
        Self::LeftBehind,
        Self::NearlyFull,
        Self::NoRoomForSnapshot,
        Self::InDoubt,
        Self::Removed,
        Self::Superseded,
        Self::NotAdmitted,
        Self::Rejoining,
        Self::Waiting,
        Self::Stalled,
    ];

    /// The other conditions that make a node unready. The first one that holds is given as the reason.
    pub(super) const UNREADY: &[Self] = &[
        Self::ShuttingDown,
        Self::NoLeader,
        Self::CatchingUp,
        Self::AwaitsJump,
        Self::AppRetired,
        Self::AccessUnknown,
    ];

    /// Whether this condition alone makes a node unready. Equal disks run short together, and a load balancer must still route the
    /// reads, and the deletes that make room.
    pub(super) fn makes_unready(self) -> bool {
        Self::FAILURES.contains(&self) && self != Self::NearlyFull || Self::UNREADY.contains(&self)
    }

    /// The kind that programs see, or `None` if it is that of the error which has caused the condition.
    pub(super) fn kind(self) -> Option<FailureKind> {
        Some(match self {
            Self::Failed | Self::WritesBlocked => return None,
            Self::Removed => FailureKind::Removed,
            Self::Superseded => FailureKind::Superseded,
            Self::NotAdmitted | Self::DirectoryRefused => FailureKind::NotAdmitted,
            Self::Rejoining => FailureKind::Rejoining,
            Self::LeftBehind | Self::NearlyFull | Self::NoRoomForSnapshot => FailureKind::DiskFull,
            _ => FailureKind::Other,
        })
    }
}

/// The failures of a node at one moment.
#[derive(Debug, Default)]
pub(crate) struct Failures(Vec<(Condition, Problem)>);

impl Failures {
    /// The worst condition, and its kind.
    pub(crate) fn worst(&self) -> Option<(Condition, FailureKind)> {
        self.0.iter().map(|(condition, problem)| (*condition, problem.kind)).min_by_key(|(condition, _)| *condition)
    }

    pub(crate) fn kind(&self) -> FailureKind {
        self.worst().map_or(FailureKind::Other, |(_, kind)| kind)
    }

    /// Describes them all.
    pub(crate) fn text(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| Vec::from_iter(self.0.iter().map(|(_, problem)| &*problem.text)).join("; "))
    }

    pub(crate) fn is_only_nearly_full(&self) -> bool {
        matches!(self.0[..], [(Condition::NearlyFull | Condition::LeftBehind, _)])
    }

    pub(super) fn make_unready(&self) -> bool {
        self.0.iter().any(|(condition, _)| condition.makes_unready())
    }
}

/// One look at a node. It reads each source at most once, and only when a condition needs it, so that its findings agree.
pub(crate) struct Moment<'a> {
    node: &'a NodeCore,
    status: OnceCell<Status>,
    standing: OnceCell<Option<(FailureKind, String)>>,
    shortage: OnceCell<Option<(Condition, String)>>,
}

impl Moment<'_> {
    pub(crate) fn status(&self) -> &Status {
        self.status.get_or_init(|| self.node.view.status())
    }

    pub(crate) fn failures(&self) -> Failures {
        Failures(Condition::FAILURES.iter().filter_map(|&condition| Some((condition, self.find(condition)?))).collect())
    }

    /// Describes `condition` if it holds.
    pub(super) fn find(&self, condition: Condition) -> Option<Problem> {
        let node = self.node;
        let mut kind = condition.kind();
        let text = match condition {
            Condition::Failed => (self.status().failure.clone().filter(|_| self.status().role == Role::Failed))
                .inspect(|_| kind = Some(node.events.fatal_failure())),
            Condition::DirectoryRefused => self.status().failure.clone().filter(|_| self.status().role != Role::Failed),
            Condition::WritesBlocked => self.status().full.as_ref().map(|why| {
                kind = Some(node.events.shortage());
                format!("writes are blocked: {why}")
            }),
            Condition::Removed
            | Condition::Superseded
            | Condition::NotAdmitted
            | Condition::Rejoining
            | Condition::Waiting => {
                self.standing().filter(|(found, _)| Some(*found) == kind).map(|(_, why)| why.clone())
            }
            Condition::LeftBehind | Condition::NearlyFull => {
                self.shortage().filter(|(found, _)| *found == condition).map(|(_, why)| why.clone())
            }
            Condition::NoRoomForSnapshot => node.refused_snapshot(),
            Condition::InDoubt => node.doubt(self.status()),
            // The standing explains why nothing is applied.
            Condition::Stalled => node.stall().filter(|_| self.standing().is_none()),
            Condition::ShuttingDown => (!node.events.takes_calls()).then(|| self.says("is shutting down")),
            Condition::NoLeader => node.bare_status(self.status()).check_participates().err(),
            Condition::CatchingUp => node.catching_up().map(|how| self.says(&how)),
            Condition::AwaitsJump => key_value::check_jumped(node).err(),
            Condition::AppRetired => key_value::app_of(node).and_then(|app| app.check_not_retired().err()),
            Condition::AccessUnknown => match key_value::access_state(node) {
                AccessState::Behind(why) | AccessState::Unknown(why) => Some(why),
                _ => None,
            },
            Condition::NoState => return node.lack_of_state(),
            Condition::Installing => (node.view.is_installing.load(Ordering::SeqCst))
                .then(|| self.says("is installing a snapshot; retry, or use another node")),
            Condition::Loading => {
                node.snapshots.is_loading().then(|| self.says("is loading a snapshot; retry, or use another node"))
            }
            Condition::Stranded => return node.is_stranded().then(|| node.situation_after(node.election_patience())),
            Condition::CutOff => node.availability.cut_off(),
        }?;
        Some(Problem::new(kind.unwrap_or(FailureKind::Other), text))
    }

    /// Why the node's standing keeps it from serving, if it does.
    pub(super) fn standing(&self) -> Option<&(FailureKind, String)> {
        self.standing.get_or_init(|| self.node.standing.trouble(&self.node.view)).as_ref()
    }

    fn shortage(&self) -> Option<&(Condition, String)> {
        let find = || {
            let status = self.status();
            // Blocked writes say more.
            let why = self.node.space_shortage().filter(|_| status.full.is_none())?;
            let last = status.last.index.max(status.applied).max(self.node.applied());
            let lacks_committed = |index: u64| last < index && index <= status.cluster_commit;
            let is_left_behind = self.node.view.space.deferred_entry().is_some_and(lacks_committed);
            Some((if is_left_behind { Condition::LeftBehind } else { Condition::NearlyFull }, why))
        };
        self.shortage.get_or_init(find).as_ref()
    }

    fn says(&self, what: &str) -> String {
        format!("node {} {what}", self.node.id())
    }
}

impl NodeCore {
    pub(crate) fn moment(&self) -> Moment<'_> {
        Moment { node: self, status: OnceCell::new(), standing: OnceCell::new(), shortage: OnceCell::new() }
    }

    /// Describes this node's own shortage of space, if it has one. 0.3.6 searches for the first three words.
    pub(crate) fn space_shortage(&self) -> Option<String> {
        (self.view.space.room().level == Level::Short).then(|| {
            let remedy = self.view.space.remedy().map(|remedy| remedy.to_string());
            let remedy = remedy.as_deref().unwrap_or("free space, enlarge the volume or delete data");
            format!("no space left for more data, because the disk is nearly full; {remedy}")
        })
    }

    /// Why this node has no room for the snapshot that it needs, if it has none.
    pub(crate) fn refused_snapshot(&self) -> Option<String> {
        self.view.space.refused_snapshot(self.applied())
    }

    /// Why this node is not making progress, if it is not.
    pub(super) fn stall(&self) -> Option<String> {
        let stall = self.view.stall()?;
        // A node applies nothing for as long as a transfer takes.
        let receiving = self.receiving().filter(|_| stall == Stall::Replication);
        Some(format!("node {} {}", self.id(), receiving.unwrap_or_else(|| stall.to_string())))
    }

    /// How the node is catching up, if it is. The text follows the node's name.
    pub(crate) fn catching_up(&self) -> Option<String> {
        let behind = self.view.check_caught_up(self.applied(), self.clock.now(), self.config.stall_limit())?;
        let is_installing = || self.snapshots.marked().is_some_and(|(record, _)| record.at().index > self.applied());
        Some(match self.receiving() {
            Some(progress) => progress,
            None if is_installing() => "is catching up: it is installing a snapshot".to_owned(),
            None => format!("is catching up: it is {behind} {} behind", if behind == 1 { "entry" } else { "entries" }),
        })
    }

    /// The progress of the transfer to this node, while one runs. The text follows the node's name.
    fn receiving(&self) -> Option<String> {
        let term = self.view.leadership().borrow().term;
        let TransferProgress { done, total } = self.view.transfers.incoming(term)?;
        Some(format!("is catching up: it has received {}% of a snapshot", done * 100 / total.max(1)))
    }

    /// Why this node stays out of elections, and what would end that, if its log is in doubt.
    fn doubt(&self, status: &Status) -> Option<String> {
        let (node, doubt) = (status.node, status.doubt.as_ref()?);
        let cause = match doubt.is_copy {
            true => format!("node {node} runs on a copied or restored directory, which may lack acknowledged writes"),
            false => format!("node {node} has discarded a damaged log tail that may have held acknowledged writes"),
        };
        if status.leader.is_some() {
            return Some(format!("{cause}, and stays out of elections until the leader has brought it up to date"));
        }
        let remedy = match (doubt.stranded_on, doubt.waiting_for.as_slice()) {
            (Some(holder), _) => format!(
                "Node {holder} has the longest log, but is not a voter, so no leader can be elected. To keep its writes, stop \
                 every member, and run `d-engine recover --force-new-cluster` on the data directory of node {holder}"
            ),
            (None, []) if status.membership.voters().eq([node]) => "No other member has them".to_owned(),
            (None, []) => "It waits for a member with a longer log to be elected".to_owned(),
            (None, silent) => {
                format!("Start the members that have not reported their last entry ({})", list(silent.to_vec()))
            }
        };
        Some(format!(
            "{cause}, and stays out of elections so that they are not lost. {remedy}. To continue without those writes, stop \
             node {node}, run `d-engine log accept-loss {}`, and start it again",
            self.config.node.data_dir.display()
        ))
    }
}

pub(super) fn list(nodes: impl IntoIterator<Item = NodeId>) -> String {
    let nodes: Vec<_> = nodes.into_iter().map(|node| node.to_string()).collect();
    if nodes.is_empty() { "none".into() } else { nodes.join(", ") }
}
