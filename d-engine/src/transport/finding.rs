//! Interprets the responses of the seeds, and of the members that they list, for a node that has no cluster yet.

use d_engine_api::MemberStatus;
use d_engine_raft::NodeId;

use super::others::Other;
use crate::NodeConfig;

/// The cluster that the seeds lead to.
pub(crate) struct Finding<'a> {
    /// The leader, or else the member with the most recent membership.
    pub(crate) source: &'a Other,
}

impl<'a> Finding<'a> {
    /// Returns `None` if no member has responded, which does not prove that there is no cluster. Fails if there are two.
    pub(crate) fn among(responses: &'a [Other]) -> Result<Option<Self>, String> {
        let mut members = responses.iter().filter(|other| other.status().cluster != 0);
        let rank = |other: &&Other| {
            let status = other.status();
            (!status.members.is_empty(), status.term, status.is_leader(), status.last)
        };
        let Some(source) = members.clone().max_by_key(rank) else { return Ok(None) };
        let Some(rival) = members.find(|other| other.status().cluster != source.status().cluster) else {
            return Ok(Some(Self { source }));
        };
        let mut both = [source, rival].map(|it| format!("{:032x} at {}", it.status().cluster, it.address));
        both.sort();
        Err(format!("the seeds lead to two clusters, {}; correct cluster.seeds, or set cluster.id", both.join(" and ")))
    }

    pub(crate) fn member(&self, id: NodeId) -> Option<&'a MemberStatus> {
        self.source.status().members.iter().find(|member| member.node == id)
    }

    /// Returns the member that has this node's data directory, or else its address.
    pub(crate) fn own_entry(&self, config: &NodeConfig, incarnation: Option<u128>) -> Option<&'a MemberStatus> {
        let members = &self.source.status().members;
        let by_address = || members.iter().find(|member| config.advertises(&member.address));
        members.iter().find(|member| Some(member.incarnation) == incarnation).or_else(by_address)
    }

    /// Refuses the `id` that a node without an [entry](Self::own_entry) has derived, if a member has it.
    pub(crate) fn check_unused(&self, config: &NodeConfig, id: NodeId) -> Result<(), String> {
        let Some(member) = self.member(id) else { return Ok(()) };
        Err(format!(
            "node id {id}, which is derived from {}, belongs to the member at {}; set node.id (--id) to an unused id",
            config.advertised(),
            member.address
        ))
    }
}
