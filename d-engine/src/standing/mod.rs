//! Decides which cluster this node belongs to, and whether it founds, joins, rejoins or stays out.
//!
//! `survey` asks the other nodes, and `decide` draws the conclusion without any I/O. The builder and one background task act on it.

pub(crate) mod decide;
mod entry;
pub(crate) mod pending_check;
pub(crate) mod reason;
pub(crate) mod survey;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use d_engine_api::FailureKind;

use crate::NodeConfig;
use crate::util::sync::lock;
use crate::view::View;
use reason::Reason;

/// A node's relation to its cluster.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Standing {
    /// Consensus founds a cluster once all initial members have confirmed that they are empty. The reason names missing seeds.
    Founding(Option<Reason>),
    Waiting(Reason),
    Joining,
    /// The cluster lists an earlier data directory, which only an operator may replace.
    NotAdmitted(Reason),
    /// The node waits until it can replace its earlier data directory.
    Rejoining(Reason),
    Member,
    Removed(Reason),
    Superseded(Reason),
    /// The cluster lists this node under another ID, which its next start adopts.
    WrongId(Reason),
    /// The ID that this node has derived belongs to another member.
    IdTaken(Reason),
    SecondCluster(Reason),
}

impl Default for Standing {
    fn default() -> Self {
        Self::Founding(None)
    }
}

impl Standing {
    pub(crate) fn may_found(&self) -> bool {
        matches!(self, Self::Founding(_))
    }

    fn is_out(&self) -> bool {
        matches!(self, Self::Removed(_) | Self::Superseded(_))
    }
}

/// How the configuration leads to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Layout {
    /// The addresses of the other initial members, if there are any.
    Peers(Vec<String>),
    Join(String),
    /// The addresses of the other seeds.
    Seeds(Vec<String>),
}

impl Layout {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let peers = config.cluster.peers.iter().filter(|(node, _)| *node != config.node.id);
        match &config.cluster.join {
            _ if config.has_seeds() => Self::Seeds(config.other_seeds()),
            Some(address) => Self::Join(address.clone()),
            None => Self::Peers(peers.map(|(_, address)| address.clone()).collect()),
        }
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.addresses().is_empty()
    }

    pub(crate) fn addresses(&self) -> &[String] {
        match self {
            Self::Peers(addresses) | Self::Seeds(addresses) => addresses,
            Self::Join(address) => std::slice::from_ref(address),
        }
    }
}

/// The standing of a running node, as its requests and reports see it.
#[derive(Default)]
pub(crate) struct Published {
    standing: Mutex<Standing>,
    is_out: AtomicBool,
}

impl Published {
    pub(crate) fn get(&self) -> Standing {
        lock(&self.standing).clone()
    }

    pub(crate) fn replace(&self, standing: Standing) -> Standing {
        let mut current = lock(&self.standing);
        self.is_out.store(standing.is_out(), Ordering::SeqCst);
        std::mem::replace(&mut current, standing)
    }

    /// Why the cluster goes on without this node, if it does. Every request calls this, so it is usually one load.
    pub(crate) fn exclusion(&self) -> Option<String> {
        match self.is_out.load(Ordering::Relaxed).then(|| self.get())? {
            Standing::Removed(why) | Standing::Superseded(why) => Some(why.to_string()),
            _ => None,
        }
    }

    /// Why this node does not serve although consensus has not failed.
    pub(crate) fn trouble(&self, view: &View) -> Option<(FailureKind, String)> {
        let wait = match self.get() {
            Standing::Removed(why) => return Some((FailureKind::Removed, why.to_string())),
            Standing::Superseded(why) => return Some((FailureKind::Superseded, why.to_string())),
            Standing::Founding(Some(why)) | Standing::Waiting(why) => (FailureKind::Other, why.to_string()),
            Standing::NotAdmitted(why) => (FailureKind::NotAdmitted, why.to_string()),
            Standing::Rejoining(why) => (FailureKind::Rejoining, why.to_string()),
            _ => return None,
        };
        // A silent node prolongs a survey, which must not keep a new member from becoming ready.
        (view.status().identity.cluster == 0).then_some(wait)
    }

    /// Whether the cluster has only refused this directory, which a rejoin or a join will change.
    pub(crate) fn will_rejoin(&self, config: &NodeConfig, view: &View) -> bool {
        let may_join = config.has_seeds() && !matches!(self.get(), Standing::NotAdmitted(_));
        (config.repair.automatic || may_join) && view.status().role == d_engine_raft::Role::Unformed
    }
}
