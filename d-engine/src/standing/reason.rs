//! Why a node waits, warns or stops, and what the operator can do about it.

use std::fmt;
use std::path::PathBuf;

use d_engine_api::{ClientError, MembershipError};
use d_engine_raft::NodeId;

use crate::data_dir::identity_file::Expected;

/// In every variant, `id` and `own` are this node's ID and address.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(crate) enum Reason {
    // What the node is trying to do.
    #[error("node {id} cannot bootstrap the cluster until these seeds respond: {asked}")]
    CannotFound { id: NodeId, asked: Asked },
    #[error("node {id} cannot join a cluster: {cause}")]
    CannotJoin { id: NodeId, cause: Box<Self> },
    #[error("node {id} cannot join the cluster through {address}: {cause}")]
    CannotJoinThrough { id: NodeId, address: String, cause: Box<Self> },
    #[error(
        "node {id} has a new data directory, and the cluster was formed without it. The node will rejoin automatically, but {but}"
    )]
    WillRejoin { id: NodeId, but: Box<Self> },

    // It has found no cluster.
    #[error("{}", .expected.waiting(.dir))]
    Expects { expected: Expected, dir: PathBuf },
    #[error("{cause}. It has asked {asked}")]
    AfterAsking { cause: Box<Self>, asked: Asked },
    #[error(
        "no seed has responded as a member of one, and {own} is not a seed; start the seeds, or fix the connection"
    )]
    NotASeed { own: String },
    #[error(
        "no seed has responded as a member of one. To bootstrap one, remove node.id, or write this seed as {id}={own} on \
         every node"
    )]
    SeedLacksId { id: NodeId, own: String },
    #[error("no member has responded; start the members that are down, or fix the connection")]
    NoMember,
    #[error("node {node} at that address does not belong to a cluster yet")]
    ContactIsEmpty { node: NodeId },
    #[error("{cause}. If no member has data, restart this node to start over")]
    MayStartOver { cause: Box<Self> },
    #[error("{cause}. If no member has data, run `rm {}` and restart this node to start over", .marker.display())]
    MayDropMarker { cause: Box<Self>, marker: PathBuf },
    #[error(
        "{address} leads to this node, which advertises {own}; use the same address in node.advertise and cluster.seeds"
    )]
    Misspelt { address: String, own: String },

    // Another cluster has, or may have, a claim on it.
    #[error(
        "this node does not bootstrap a cluster while {by} keeps calling it. That cluster has no member at {own}. If this \
         node belongs to it, correct node.advertise. Otherwise, restart once with `--set cluster.new=true`"
    )]
    Called { by: ClusterAt, own: String },
    #[error(
        "{by} has called this node, and may list it, but does not respond; fix the connection, or set cluster.id to the \
         cluster that this node should join. If the caller is gone, restart this node"
    )]
    CallerIsSilent { by: ClusterAt },
    #[error(
        "cluster {cluster:032x} has listed this node's address, but no longer responds; start its members. If that cluster \
         is gone, restart this node"
    )]
    ClaimantIsSilent { cluster: u128 },
    #[error(
        "{by} lists this node's address, but the configuration leads to {other}. To return to the first, restart with \
         `--set cluster.id={:032x}`. To join the second, remove node {listed} from the first, or set cluster.id to {:032x}",
        .by.cluster, .other.cluster
    )]
    Claimed { by: Box<ClusterAt>, listed: NodeId, other: ClusterAt },
    #[error("it has found two clusters, {} and {}; correct cluster.{key}, or set cluster.id", .both[0], .both[1])]
    TwoClusters { both: Box<[ClusterAt; 2]>, key: &'static str },

    // The membership contradicts its configuration.
    #[error(
        "{by} lists {own} as node {listed}. To return as that member, restart with an empty data directory, and with \
         `--set node.id={listed}` instead of any --id. To use the address for another node, first run `d-engine member \
         remove {listed} --endpoints {}`",
        .by.address
    )]
    ListedAs { by: ClusterAt, listed: NodeId, own: String },
    #[error(
        "it chose the id {id} before it could reach the cluster, which lists {own} as node {listed}; start it again, and it \
         will use that id"
    )]
    ChoseWrongId { id: NodeId, listed: NodeId, own: String },
    #[error(
        "node id {id}, which is derived from {own}, belongs to the member at {other}; set node.id (--id) to an unused id"
    )]
    DerivedIdTaken { id: NodeId, own: String, other: String },
    #[error(
        "its id belongs to the member at {other}, but this node is at {own}; check node.advertise, or set node.id (--id) to \
         an unused id. If that member has moved here, start it with an empty data directory and run `d-engine member \
         replace {id} {id} {own}`"
    )]
    IdTaken { id: NodeId, own: String, other: String },
    #[error("{}", MembershipError::OtherDirectory { node: *id })]
    OtherDirectory { id: NodeId },
    #[error("{by} has no member at {own}; check node.advertise and cluster.seeds")]
    AddressUnlisted { by: ClusterAt, own: String },
    #[error(
        "node {id} is not a member of {by}; check node.id and the configured addresses, or add this node with `d-engine \
         member add {id} {own}`"
    )]
    Unlisted { by: ClusterAt, id: NodeId, own: String },
    #[error("it was removed; to add it again, restart it with an empty data directory")]
    RemovedWhileEmpty,
    #[error("the cluster that listed it has removed it; restart it to bootstrap a new cluster with cluster.peers")]
    AddressFreed,

    // Its cluster cannot admit it yet.
    #[error(
        "the other members have no leader, which requires a majority of the voters without this node. Start the members \
         that are down. If a majority has lost its data, run `d-engine recover` on the member with the most recent data"
    )]
    NoLeader,
    #[error(
        "no member is known to have the correct state: {check}. Start the members that are down, and run `d-engine verify`. \
         If it fails, save the state of the member that you trust with `d-engine snapshot save --local`, which needs no \
         quorum, and restore it as a new cluster"
    )]
    NoAgreement { check: String },
    #[error("the other members must first finish comparing their states")]
    CheckPending,
    #[error("its former incarnation must first be silent for {ms} ms")]
    NotSilentYet { ms: u128 },
    #[error("the request to {address} has failed so far: {error}")]
    Refused { address: String, error: Box<ClientError> },
    #[error("cannot record the rejoin: {error}")]
    CannotRecord { error: String },

    // It has data.
    #[error(
        "node {id} was removed from its cluster (reported by the leader, node {leader}); stop this node, or add it back to \
         the cluster"
    )]
    Removed { id: NodeId, leader: NodeId },
    #[error("node {id} is superseded: the cluster has replaced its data directory {old:032x} with {new:032x}")]
    Superseded { id: NodeId, old: u128, new: u128 },
    #[error("{cause}. It will set its files aside and rejoin once its successor has been silent for long enough")]
    WillSetAside { cause: Box<Self> },
    #[error(
        "{cause}. If node {id} is running elsewhere, stop this process. Otherwise, run `d-engine member replace {id} {id} \
         {own} --endpoints {leader}`"
    )]
    MustReplace { cause: Box<Self>, id: NodeId, own: String, leader: String },
    #[error(
        "the seed {} belongs to another cluster ({:032x}) than this node ({ours:032x}). Clusters never merge: correct \
         cluster.seeds, or restart the nodes that should join with empty data directories",
        .seed.address, .seed.cluster
    )]
    ForeignSeed { seed: ClusterAt, ours: u128 },
    #[error(
        "{by} lists this node's address as node {listed}, but the node serves a second cluster, {ours:032x}. If that is \
         intended, run `d-engine member remove {listed} --endpoints {}`. Otherwise, restart the node with its original \
         settings, and with its original volume or an empty data directory",
        .by.address
    )]
    AlsoListed { by: ClusterAt, listed: NodeId, ours: u128 },
    #[error(
        "the older {by} lists this node as a member. If that cluster elects a leader, node {id} stops serving; to prevent \
         that, set cluster.id to {ours:032x}"
    )]
    MayYield { by: ClusterAt, id: NodeId, ours: u128 },
    #[error(
        "the restored {by} lists this node's address, but has no record that the restored members ran here, so node {id} \
         keeps serving. If it has lost its data, restart it with `--set cluster.id={:032x}` and with its original volume, or \
         with an empty data directory. Otherwise, correct the address in that cluster",
        .by.cluster
    )]
    ListedByRestore { by: ClusterAt, id: NodeId },
    /// `replace_at` is the member's address, unless the node repairs itself.
    #[error(
        "cluster {ours:032x} was bootstrapped from an empty data directory, but this node is a member of the older {by}. To \
         return to that cluster, restart it as node {listed}, with `--set cluster.id={:032x}` and with its original volume, \
         or with an empty data directory{}. The writes since the bootstrap are only in {}; to keep this cluster instead, \
         restart with `--set cluster.id={ours:032x}`",
        .by.cluster, then_replace(.by, *listed, .replace_at.as_deref()), .dir.display()
    )]
    SecondCluster { by: Box<ClusterAt>, listed: NodeId, ours: u128, replace_at: Option<String>, dir: PathBuf },
}

fn then_replace(cluster: &ClusterAt, id: NodeId, address: Option<&str>) -> String {
    let command = |own| format!(", then run `d-engine member replace {id} {id} {own} --endpoints {}`", cluster.address);
    address.map(command).unwrap_or_default()
}

/// A cluster, and the address of one of its members.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterAt {
    pub(super) cluster: u128,
    pub(super) address: String,
}

impl fmt::Display for ClusterAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {:032x} at {}", self.cluster, self.address)
    }
}

/// The addresses that a survey has asked, each with its last error unless it has responded.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Asked(pub(super) Vec<(String, Option<ClientError>)>);

impl fmt::Display for Asked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = self.0.iter().map(|(address, error)| match error {
            Some(ClientError::Unavailable { why }) => format!("{address} ({})", d_engine_api::printable(why)),
            Some(error) => format!("{address} ({error})"),
            None => address.clone(),
        });
        f.write_str(&Vec::from_iter(each).join(", "))
    }
}
