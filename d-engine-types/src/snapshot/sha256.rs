//! SHA-256 of a stream, which is most of the CPU time of a snapshot on a CPU without SHA instructions.
//!
//! There, ring's assembly code is twice as fast as `sha2`. It requires a C compiler, so only builds that have it for TLS use it.

#[cfg(not(feature = "ring"))]
use sha2::Digest as _;

use crate::SnapshotChecksum;

#[cfg(feature = "ring")]
pub(super) struct Sha256(ring::digest::Context);

#[cfg(feature = "ring")]
impl Sha256 {
    pub(super) fn new() -> Self {
        Self(ring::digest::Context::new(&ring::digest::SHA256))
    }

    pub(super) fn finish(self) -> SnapshotChecksum {
        SnapshotChecksum::new(self.0.finish().as_ref().try_into().expect("a SHA-256 digest is 32 bytes"))
    }
}

#[cfg(not(feature = "ring"))]
pub(super) struct Sha256(sha2::Sha256);

#[cfg(not(feature = "ring"))]
impl Sha256 {
    pub(super) fn new() -> Self {
        Self(sha2::Sha256::new())
    }

    pub(super) fn finish(self) -> SnapshotChecksum {
        SnapshotChecksum::new(self.0.finalize().into())
    }
}

impl Sha256 {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }
}
