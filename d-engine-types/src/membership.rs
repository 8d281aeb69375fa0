//! The membership of a cluster, and its versioned, checksummed encoding.

use bytes::Bytes;

use crate::codec::{Reader, seal, unseal};
use crate::{Error, Result};

/// A member's role in the cluster. `Joining`, `Leaving` and `Demoting` occur only in a joint configuration (§4.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberKind {
    /// Votes, in both halves if the configuration is joint.
    Voter,
    /// Receives the log and does not vote (§4.2.1).
    Learner,
    /// Votes in the new half only.
    Joining,
    /// Votes in the old half only, and is removed when the change completes.
    Leaving,
    /// Votes in the old half only, and becomes a learner when the change completes.
    Demoting,
}

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Node id.
    pub node: u64,
    /// The id of the member's data directory. Votes from another directory with the same node id are not counted.
    pub incarnation: u128,
    /// Where peers and clients reach the member, as `host:port`.
    pub address: String,
    /// The member's role.
    pub kind: MemberKind,
}

impl std::fmt::Display for MemberKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // These names appear in JSON output, so they must not change.
        f.pad(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Joining => "joining",
            Self::Leaving => "leaving",
            Self::Demoting => "demoting",
        })
    }
}

impl Member {
    /// Creates a member.
    pub fn new(node: u64, incarnation: u128, address: impl Into<String>, kind: MemberKind) -> Self {
        Self { node, incarnation, address: address.into(), kind }
    }
}

/// Settings that all members of a cluster must share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The minimum election timeout, in milliseconds. Leader leases and leader stickiness depend on it (§6.4.1).
    pub election_timeout_min_ms: u64,
    /// The assumed maximum difference between the rates of two clocks, in parts per million.
    pub clock_drift_ppm: u32,
    /// The feature level, which identifies the newest command, entry and snapshot versions that every member supports.
    pub feature_level: u32,
}

impl ClusterSettings {
    /// Creates the settings.
    pub const fn new(election_timeout_min_ms: u64, clock_drift_ppm: u32, feature_level: u32) -> Self {
        Self { election_timeout_min_ms, clock_drift_ppm, feature_level }
    }
}

/// The cluster's configuration: its members and their shared settings. It takes effect as soon as it is appended to the log
/// (§4.1).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Membership {
    /// Random id of the cluster.
    pub cluster: u128,
    /// The members, sorted by node id.
    pub members: Vec<Member>,
    /// Settings that all members of a cluster must share.
    pub settings: ClusterSettings,
}

const MEMBERSHIP_VERSION: u8 = 1;

impl Membership {
    /// Creates a configuration, sorting the members by node id.
    pub fn new(cluster: u128, mut members: Vec<Member>, settings: ClusterSettings) -> Self {
        members.sort_by_key(|member| member.node);
        Self { cluster, members, settings }
    }

    /// The member with this id.
    pub fn member(&self, node: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Returns whether this is a joint configuration, which requires a majority in both halves (§4.3).
    pub fn is_joint(&self) -> bool {
        use MemberKind::{Demoting, Joining, Leaving};
        self.members.iter().any(|member| matches!(member.kind, Joining | Leaving | Demoting))
    }

    /// Returns the voters of the new half, or all voters if the configuration is not joint.
    pub fn voters(&self) -> impl Iterator<Item = u64> + '_ {
        use MemberKind::{Joining, Voter};
        self.members.iter().filter(|m| matches!(m.kind, Voter | Joining)).map(|m| m.node)
    }

    /// Returns the voters of the old half, or none if the configuration is not joint.
    pub fn old_voters(&self) -> impl Iterator<Item = u64> + '_ {
        use MemberKind::{Demoting, Leaving, Voter};
        let joint = self.is_joint();
        self.members.iter().filter(move |m| joint && matches!(m.kind, Voter | Leaving | Demoting)).map(|m| m.node)
    }

    /// Whether `node` votes in either half.
    pub fn is_voter(&self, node: u64) -> bool {
        self.member(node).is_some_and(|member| member.kind != MemberKind::Learner)
    }

    /// Encodes the value with a version and a checksum.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![0u8; 4];
        out.push(MEMBERSHIP_VERSION);
        out.extend_from_slice(&self.cluster.to_le_bytes());
        out.extend_from_slice(&self.settings.election_timeout_min_ms.to_le_bytes());
        out.extend_from_slice(&self.settings.clock_drift_ppm.to_le_bytes());
        out.extend_from_slice(&self.settings.feature_level.to_le_bytes());
        out.extend_from_slice(&(self.members.len() as u32).to_le_bytes());
        for member in &self.members {
            out.extend_from_slice(&member.node.to_le_bytes());
            out.extend_from_slice(&member.incarnation.to_le_bytes());
            out.push(member.kind as u8);
            out.extend_from_slice(&(member.address.len() as u32).to_le_bytes());
            out.extend_from_slice(member.address.as_bytes());
        }
        seal(out)
    }

    /// Decodes and verifies the output of [`Membership::encode`].
    ///
    /// # Errors
    /// Returns `Corrupt` for malformed bytes and `Unsupported` for a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = unseal(bytes, "membership", MEMBERSHIP_VERSION)?;
        let cluster = reader.u128()?;
        let settings = ClusterSettings {
            election_timeout_min_ms: reader.u64()?,
            clock_drift_ppm: reader.u32()?,
            feature_level: reader.u32()?,
        };
        let count = reader.u32()?;
        let mut members = Vec::new();
        for _ in 0..count {
            members.push(decode_member(&mut reader)?);
        }
        reader.finish()?;
        if members.windows(2).any(|pair| pair[0].node >= pair[1].node) {
            return Err(Error::corrupt("membership: members are not sorted by node id"));
        }
        Ok(Self { cluster, members, settings })
    }
}

fn decode_member(reader: &mut Reader<'_>) -> Result<Member> {
    let node = reader.u64()?;
    let incarnation = reader.u128()?;
    let kind = match reader.u8()? {
        0 => MemberKind::Voter,
        1 => MemberKind::Learner,
        2 => MemberKind::Joining,
        3 => MemberKind::Leaving,
        4 => MemberKind::Demoting,
        other => {
            return Err(Error::unsupported(format!(
                "unknown member kind {other} \
                (written by a newer version of d-engine)"
            )));
        }
    };
    let address = std::str::from_utf8(reader.bytes()?)
        .map_err(|_| Error::corrupt(format!("membership: the address of node {node} is not valid UTF-8")))?
        .to_owned();
    Ok(Member { node, incarnation, address, kind })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_survives_its_encoding_and_knows_both_halves() {
        let members = vec![
            Member::new(2, 20, "b:2", MemberKind::Leaving),
            Member::new(1, 10, "a:1", MemberKind::Voter),
            Member::new(3, 30, "c:3", MemberKind::Joining),
        ];
        let membership = Membership::new(42, members, ClusterSettings::new(300, 500, 1));
        assert_eq!(Membership::decode(&membership.encode()).unwrap(), membership);
        assert!(membership.is_joint());
        assert_eq!(membership.voters().collect::<Vec<_>>(), [1, 3]);
        assert_eq!(membership.old_voters().collect::<Vec<_>>(), [1, 2]);
    }
}
