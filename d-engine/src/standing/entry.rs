//! The one rule for which member of a cluster is this node.
//!
//! A node with data knows its ID from its directory. Without data, the address decides: IDs repeat from cluster to cluster, and a
//! reinstalled machine may have lost its own.

use d_engine_api::{MemberStatus, NodeStatus};
use d_engine_raft::NodeId;

use crate::NodeConfig;

/// What a membership says about this node. The first variant that applies counts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Entry<'a> {
    /// The member has this node's ID and data directory.
    Own(&'a MemberStatus),
    /// The member has this node's ID and address, but another data directory.
    Former(&'a MemberStatus),
    /// The member has this node's data directory or address, but another ID.
    OtherId(&'a MemberStatus),
    /// Like `Former`, but its address only may lead to this node. Host names are not resolved.
    Likely(&'a MemberStatus),
    /// The member shares only this node's ID.
    Namesake(&'a MemberStatus),
    Absent,
}

impl<'a> Entry<'a> {
    /// `incarnation` is that of this node's data directory, or 0 if it is unknown.
    pub(super) fn of(config: &NodeConfig, incarnation: u128, theirs: &'a NodeStatus) -> Self {
        let by_directory = theirs.members.iter().find(|member| has_directory(member, incarnation));
        let by_address = theirs.members.iter().find(|it| !it.address.is_empty() && is_own_address(config, &it.address));
        match (by_directory, with_id(theirs, config.presumed_id()), by_address) {
            (Some(member), ..) if member.node == config.presumed_id() => Self::Own(member),
            (None, Some(member), _) if is_own_address(config, &member.address) => Self::Former(member),
            (Some(member), ..) | (.., Some(member)) => Self::OtherId(member),
            (_, Some(member), _) if knows_id(config) && may_lead_here(config, &member.address) => Self::Likely(member),
            (_, Some(member), _) => Self::Namesake(member),
            (None, None, None) => Self::Absent,
        }
    }

    /// The member that is, or was, this node.
    pub(super) fn member(self) -> Option<&'a MemberStatus> {
        match self {
            Self::Own(member) | Self::Former(member) | Self::OtherId(member) | Self::Likely(member) => Some(member),
            Self::Namesake(_) | Self::Absent => None,
        }
    }
}

/// An ID identifies a node only within the cluster that its data directory names.
pub(super) fn with_id(theirs: &NodeStatus, id: NodeId) -> Option<&MemberStatus> {
    theirs.members.iter().find(|member| member.node == id)
}

/// The incarnation 0 means that this node does not know its own.
pub(super) fn has_directory(member: &MemberStatus, incarnation: u128) -> bool {
    incarnation != 0 && member.incarnation == incarnation
}

/// A node with seeds may not know its ID before its stores are open, as during a repair.
pub(super) fn knows_id(config: &NodeConfig) -> bool {
    config.given_id().is_some() || config.id_reason().is_some()
}

fn is_own_address(config: &NodeConfig, address: &str) -> bool {
    let is_listed = config.cluster.peers.iter().any(|(node, listed)| *node == config.node.id && listed == address);
    config.advertises(address) || is_listed
}

fn may_lead_here(config: &NodeConfig, address: &str) -> bool {
    let listen = config.node.listen.as_ref().and_then(|listen| listen.parse::<std::net::SocketAddr>().ok());
    listen.filter(|_| config.node.advertise.is_none()).is_some_and(|listen| {
        let is_name = address.parse::<std::net::SocketAddr>().is_err();
        address.ends_with(&format!(":{}", listen.port())) && (is_name || listen.ip().is_unspecified())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_recognises_only_addresses_that_can_lead_to_it() {
        let at = |listen: &str| NodeConfig::new(1, "n1").listen(listen);
        for (config, node, address, is_own) in [
            (at("10.0.0.1:1"), 1, "10.0.0.1:1", true),
            (at("10.0.0.1:1"), 2, "10.0.0.1:1", true),
            (at("10.0.0.1:1"), 1, "10.0.0.2:1", false),
            (at("10.0.0.1:1"), 1, "10.0.0.1:11", false),
            (at("10.0.0.1:1"), 1, "n1:1", true),
            (at("10.0.0.1:1"), 2, "n2:1", false),
            (at("0.0.0.0:1"), 1, "10.0.0.2:1", true),
            (at("0.0.0.0:1").advertise("n1:1"), 1, "n2:1", false),
            (at("10.0.0.1:1").peers([(1, "proxy:2"), (2, "n2:1")]), 1, "proxy:2", true),
            (NodeConfig::new(1, "n1"), 2, "", false),
        ] {
            let members = vec![MemberStatus { node, address: address.into(), ..MemberStatus::default() }];
            let theirs = NodeStatus { members, ..NodeStatus::default() };
            assert_eq!(Entry::of(&config, 0, &theirs).member().is_some(), is_own, "{address} for {:?}", config.node);
        }
    }
}
