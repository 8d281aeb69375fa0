//! The state that a server must persist in addition to its log, and its versioned, checksummed encoding.

use bytes::Bytes;

use crate::Result;
use crate::codec::{seal, unseal};

/// The identity of a data directory. It is part of the hard state, so every adaptor stores it together with the vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Identity {
    /// The cluster's random id, or 0 until the node belongs to a cluster.
    pub cluster: u128,
    /// Node id, chosen by the operator.
    pub node: u64,
    /// The directory's random id. A node whose directory was wiped gets a new one.
    pub incarnation: u128,
    /// Whether the directory belongs to a cluster. Once true, it stays true.
    pub formed: bool,
}

impl Identity {
    /// Creates an identity that does not belong to a cluster yet.
    pub const fn unformed(node: u64, incarnation: u128) -> Self {
        Self { cluster: 0, node, incarnation, formed: false }
    }

    /// Returns this identity as a member of `cluster`.
    #[must_use]
    pub const fn form(self, cluster: u128) -> Self {
        Self { cluster, formed: true, ..self }
    }
}

/// Raft's persistent state (Figure 2), excluding the log. The term and vote are saved together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct HardState {
    /// Latest term the server has seen.
    pub term: u64,
    /// The candidate that this server voted for in `term`.
    pub voted_for: Option<u64>,
    /// The identity of the data directory.
    pub identity: Option<Identity>,
}

const HARD_STATE_VERSION: u8 = 1;

impl HardState {
    /// Creates a hard state.
    pub const fn new(term: u64, voted_for: Option<u64>, identity: Option<Identity>) -> Self {
        Self { term, voted_for, identity }
    }

    /// Encodes the value with a version and a checksum.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![0u8; 4];
        out.push(HARD_STATE_VERSION);
        out.push(u8::from(self.voted_for.is_some()) | (u8::from(self.identity.is_some()) << 1));
        out.extend_from_slice(&self.term.to_le_bytes());
        if let Some(node) = self.voted_for {
            out.extend_from_slice(&node.to_le_bytes());
        }
        if let Some(identity) = &self.identity {
            out.extend_from_slice(&identity.cluster.to_le_bytes());
            out.extend_from_slice(&identity.node.to_le_bytes());
            out.extend_from_slice(&identity.incarnation.to_le_bytes());
            out.push(u8::from(identity.formed));
        }
        seal(out)
    }

    /// Decodes and verifies the output of [`HardState::encode`].
    ///
    /// # Errors
    /// Returns `Corrupt` or `Unsupported`. An adaptor must propagate these errors, and never report a missing hard state instead.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = unseal(bytes, "hard state", HARD_STATE_VERSION)?;
        let flags = reader.u8()?;
        let term = reader.u64()?;
        let voted_for = if flags & 1 != 0 { Some(reader.u64()?) } else { None };
        let identity = if flags & 2 != 0 {
            Some(Identity {
                cluster: reader.u128()?,
                node: reader.u64()?,
                incarnation: reader.u128()?,
                formed: reader.u8()? != 0,
            })
        } else {
            None
        };
        reader.finish()?;
        Ok(Self { term, voted_for, identity })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        Identity { cluster: 7, node: 3, incarnation: 9, formed: true }
    }

    #[test]
    fn hard_state_survives_its_encoding() {
        for state in [
            HardState::default(),
            HardState::new(u64::MAX, Some(0), None),
            HardState::new(4, None, Some(identity())),
            HardState::new(4, Some(2), Some(identity())),
        ] {
            assert_eq!(HardState::decode(&state.encode()).unwrap(), state);
        }
    }

    #[test]
    fn every_changed_bit_of_a_hard_state_is_noticed() {
        let good = HardState::new(4, Some(2), Some(identity())).encode();
        for bit in 0..good.len() * 8 {
            let mut bad = good.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(HardState::decode(&bad).is_err(), "bit {bit}");
        }
    }
}
