//! The record that says which cluster a store's state belongs to.
//!
//! It is written in the same batch as the state, so it is in every checkpoint, on every backend. Its key follows all others, outside
//! the ranges of snapshots and digests.

use bytes::Bytes;
use d_engine_core::{Error, KvStore, KvView, Result};

pub(crate) const KEY: &[u8] = b"\x05cluster";
const VERSION: u8 = 1;

/// Returns the record of `cluster`: `version u8 = 1 | cluster u128`, little-endian.
pub(crate) fn pair(cluster: u128) -> (Bytes, Bytes) {
    (Bytes::from_static(KEY), [&[VERSION][..], &cluster.to_le_bytes()].concat().into())
}

/// Returns the cluster that a store records.
pub(crate) fn load(view: &dyn KvView) -> Result<Option<u128>> {
    view.get(KEY)?.map(|bytes| decode(&bytes)).transpose()
}

/// Returns the cluster that a store records, without loading its state.
///
/// # Errors
/// Fails if the record is unreadable.
pub fn stored_cluster(store: &dyn KvStore) -> Result<Option<u128>> {
    store.get(KEY)?.map(|bytes| decode(&bytes)).transpose()
}

pub(crate) fn decode(bytes: &[u8]) -> Result<u128> {
    match bytes.split_first().map(|(version, id)| (version, id.try_into())) {
        Some((&VERSION, Ok(id))) => Ok(u128::from_le_bytes(id)),
        Some((version, _)) if *version > VERSION => Err(Error::unsupported(format!(
            "format version {version} of the stored cluster ID; this build supports only version {VERSION}"
        ))),
        _ => Err(Error::corrupt("key-value state: the record of the cluster ID is malformed")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_version_1_stays_readable() {
        let golden = [&[1, 2, 1][..], &[0; 14]].concat();
        assert_eq!(pair(0x102), (Bytes::from_static(b"\x05cluster"), golden.clone().into()));
        assert_eq!(decode(&golden).unwrap(), 0x102);
        assert!(matches!(decode(&golden[..9]), Err(Error::Corrupt { .. })));
        assert!(matches!(decode(&[2]), Err(Error::Unsupported { .. })));
    }
}
