//! Conversions for snapshot transfers: the offer, the description and the chunks.

use bytes::Bytes;
use d_engine_core::{SnapshotChecksum, SnapshotMetadata, checksum};

use super::{Malformed, hello_from_wire, hello_to_wire};
use crate::api::{PartNames, SnapshotHead, SnapshotOffer};
use crate::wire::{Hello, SNAPSHOT_CHUNK_LEN_MAX, v1};

/// An offer to node `to` by the node with this Hello.
pub(crate) fn offer_to_wire(offer: &SnapshotOffer, hello: &Hello, to: u64) -> v1::SnapshotOffer {
    v1::SnapshotOffer {
        hello: Some(hello_to_wire(hello, to)),
        term: offer.term,
        metadata: offer.metadata.encode(),
        digest: Bytes::copy_from_slice(offer.digest.as_ref()),
    }
}

/// The offer, the Hello of its sender, and the node that it is for.
pub(crate) fn offer_from_wire(offer: v1::SnapshotOffer) -> Result<(SnapshotOffer, Hello, u64), String> {
    let wire = offer.hello.ok_or_else(|| Malformed::missing("the Hello message in a snapshot offer"))?;
    let hello = hello_from_wire(&wire)?;
    let metadata = SnapshotMetadata::decode(&offer.metadata).map_err(|error| error.to_string())?;
    let digest = digest_from_wire(&offer.digest)?;
    Ok((SnapshotOffer { from: hello.node, term: offer.term, metadata, digest }, hello, wire.to))
}

pub(crate) fn head_to_wire(head: &SnapshotHead, names: PartNames) -> v1::SnapshotHead {
    let digest = Bytes::copy_from_slice(head.digest.as_ref());
    let PartNames { backend, state_machine, .. } = names;
    v1::SnapshotHead { node: head.node, metadata: head.metadata.encode(), digest, backend, state_machine }
}

pub(crate) fn head_from_wire(head: v1::SnapshotHead) -> Result<SnapshotHead, String> {
    let metadata = SnapshotMetadata::decode(&head.metadata).map_err(|error| error.to_string())?;
    Ok(SnapshotHead { node: head.node, metadata, digest: digest_from_wire(&head.digest)? })
}

fn digest_from_wire(bytes: &[u8]) -> Result<SnapshotChecksum, String> {
    let digest =
        bytes.try_into().map_err(|_| format!("the snapshot digest is {} bytes long, expected 32", bytes.len()))?;
    Ok(SnapshotChecksum::new(digest))
}

/// A chunk with its checksum.
pub(crate) fn chunk_to_wire(offset: u64, data: Bytes) -> v1::SnapshotChunk {
    v1::SnapshotChunk { offset, checksum: checksum(&[&data]), data }
}

/// Verifies a chunk, and gives its offset and its bytes.
pub(crate) fn chunk_from_wire(chunk: v1::SnapshotChunk) -> Result<(u64, Bytes), String> {
    let v1::SnapshotChunk { offset, data, checksum: expected } = chunk;
    if data.len() > SNAPSHOT_CHUNK_LEN_MAX || checksum(&[&data]) != expected {
        return Err(format!("the snapshot chunk at byte {offset} is corrupt"));
    }
    Ok((offset, data))
}
