//! The metadata of a snapshot, and its encoding.

use std::fmt;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::codec::{seal, unseal};
use crate::{LogId, Membership, Result};

/// The engine's metadata for a snapshot, stored in a file next to it.
#[derive(Debug, Clone, Eq, Default)]
#[non_exhaustive]
pub struct SnapshotMetadata {
    /// The last entry whose effects are in the snapshot.
    pub last_included: LogId,
    /// The configuration as of that entry.
    pub membership: Membership,
    /// Checksum of the file.
    pub checksum: SnapshotChecksum,
    /// Length of the file in bytes.
    pub size: u64,
    /// Cluster the snapshot belongs to.
    pub cluster: u128,
    /// The Raft group within the cluster. Currently always 0.
    pub group: u64,
    /// Whether the snapshot is a directory. Its `size` then includes the node's own bookkeeping, so a state machine must not check it.
    pub is_directory: bool,
    /// Whether `checksum` matched the SHA-256 of the file while the node received it. A state machine need not hash it again, if its
    /// format detects damage since then, for example with a CRC of each block. This field is not stored, sent or compared.
    pub is_checksum_verified: bool,
    /// The lowest version of the state machine that may install the snapshot. `None` until the cluster uses a version above 1.
    pub needed_version: Option<u32>,
}

impl PartialEq for SnapshotMetadata {
    fn eq(&self, other: &Self) -> bool {
        let Self {
            last_included,
            membership,
            checksum,
            size,
            cluster,
            group,
            is_directory,
            needed_version,
            is_checksum_verified: _,
        } = self;
        *last_included == other.last_included
            && *membership == other.membership
            && *checksum == other.checksum
            && *size == other.size
            && *cluster == other.cluster
            && *group == other.group
            && *is_directory == other.is_directory
            && *needed_version == other.needed_version
    }
}

const VERSION: u8 = 1;
/// The version for a directory. The fields are the same, but 0.3.4 and earlier must refuse the snapshot instead of taking it for a file.
const DIRECTORY_VERSION: u8 = 2;
/// The version with a `needed_version`, which 0.3.5 and earlier must refuse. It ends with `is_directory u8 | needed_version u32`.
const NEEDING_VERSION: u8 = 3;

impl SnapshotMetadata {
    /// Creates the metadata for a snapshot file.
    pub fn new(last_included: LogId, membership: Membership, checksum: SnapshotChecksum, size: u64) -> Self {
        let cluster = membership.cluster;
        Self { last_included, membership, checksum, size, cluster, ..Self::default() }
    }

    /// Encodes the value with a version and a checksum.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![0u8; 4];
        out.push(match self.needed_version {
            Some(_) => NEEDING_VERSION,
            None if self.is_directory => DIRECTORY_VERSION,
            None => VERSION,
        });
        out.extend_from_slice(&self.last_included.term.to_le_bytes());
        out.extend_from_slice(&self.last_included.index.to_le_bytes());
        out.extend_from_slice(self.checksum.as_ref());
        out.extend_from_slice(&self.size.to_le_bytes());
        out.extend_from_slice(&self.cluster.to_le_bytes());
        out.extend_from_slice(&self.group.to_le_bytes());
        let membership = self.membership.encode();
        out.extend_from_slice(&(membership.len() as u32).to_le_bytes());
        out.extend_from_slice(&membership);
        if let Some(needed) = self.needed_version {
            out.push(self.is_directory.into());
            out.extend_from_slice(&needed.to_le_bytes());
        }
        seal(out)
    }

    /// Decodes and verifies the output of [`SnapshotMetadata::encode`].
    ///
    /// # Errors
    /// Returns `Corrupt` for malformed bytes and `Unsupported` for a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let version = bytes.get(4).map_or(VERSION, |version| (*version).clamp(VERSION, NEEDING_VERSION));
        let mut reader = unseal(bytes, "snapshot metadata", version)?;
        let term = reader.u64()?;
        let last_included = LogId::new(term, reader.u64()?);
        let mut checksum = [0; 32];
        checksum.copy_from_slice(reader.take(32)?);
        let (size, cluster, group) = (reader.u64()?, reader.u128()?, reader.u64()?);
        let membership = Membership::decode(reader.bytes()?)?;
        let (is_directory, needed_version) = match version {
            NEEDING_VERSION => (reader.u8()? != 0, Some(reader.u32()?)),
            _ => (version == DIRECTORY_VERSION, None),
        };
        reader.finish()?;
        Ok(Self {
            last_included,
            membership,
            checksum: SnapshotChecksum::new(checksum),
            size,
            cluster,
            group,
            is_directory,
            is_checksum_verified: false,
            needed_version,
        })
    }
}

/// The SHA-256 of an entire snapshot. It is never zero for a real snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct SnapshotChecksum([u8; 32]);

impl SnapshotChecksum {
    /// Creates a checksum from its bytes.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Computes the checksum of a snapshot in memory. Use [`ChecksumWriter`](crate::ChecksumWriter) to compute it while writing.
    pub fn of(snapshot: &[u8]) -> Self {
        Self(Sha256::digest(snapshot).into())
    }

    /// Returns whether the checksum is zero, which means that it was never computed.
    pub fn is_zero(&self) -> bool {
        self.0 == [0; 32]
    }
}

impl AsRef<[u8]> for SnapshotChecksum {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for SnapshotChecksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterSettings, Error, Member, MemberKind};

    fn metadata() -> SnapshotMetadata {
        let members = vec![Member::new(1, 10, "a:1", MemberKind::Voter)];
        let membership = Membership::new(7, members, ClusterSettings::new(500, 500, 1));
        SnapshotMetadata::new(LogId::new(3, 9), membership, SnapshotChecksum::new([5; 32]), 1234)
    }

    #[test]
    fn metadata_survives_its_bytes_and_version_1_stays_readable() {
        let bytes = metadata().encode();
        assert_eq!(SnapshotMetadata::decode(&bytes).unwrap(), metadata());
        assert_eq!(bytes[4], 1, "the version");
        assert_eq!(bytes[5..21], [3, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0], "term, then index");
        assert_eq!(bytes[21..53], [5; 32]);
        assert_eq!(bytes[53..61], 1234u64.to_le_bytes());
    }

    #[test]
    fn a_directory_differs_only_in_its_version() {
        let directory = SnapshotMetadata { is_directory: true, ..metadata() };
        let bytes = directory.encode();
        assert_eq!(bytes[4..], [&[2], &metadata().encode()[5..]].concat());
        assert_eq!(SnapshotMetadata::decode(&bytes).unwrap(), directory);
    }

    #[test]
    fn a_needed_version_follows_the_fields_of_version_1() {
        for is_directory in [false, true] {
            let needing = SnapshotMetadata { is_directory, needed_version: Some(7), ..metadata() };
            let bytes = needing.encode();
            assert_eq!(bytes[4..], [&[3], &metadata().encode()[5..], &[is_directory.into(), 7, 0, 0, 0]].concat());
            assert_eq!(SnapshotMetadata::decode(&bytes).unwrap(), needing);
        }
    }

    #[test]
    fn a_verified_checksum_is_neither_stored_nor_compared() {
        let verified = SnapshotMetadata { is_checksum_verified: true, ..metadata() };
        assert!(!SnapshotMetadata::decode(&verified.encode()).unwrap().is_checksum_verified);
        assert_eq!(verified, metadata());
    }

    #[test]
    fn every_damaged_byte_is_noticed_and_a_newer_version_named() {
        let bytes = metadata().encode();
        for place in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[place] ^= 1;
            assert!(SnapshotMetadata::decode(&damaged).is_err(), "byte {place}");
            assert!(SnapshotMetadata::decode(&bytes[..place]).is_err(), "cut at {place}");
        }
        let mut newer = bytes.to_vec();
        newer[4] = 4;
        let newer = seal(newer);
        assert!(matches!(SnapshotMetadata::decode(&newer), Err(Error::Unsupported { .. })));
    }
}
