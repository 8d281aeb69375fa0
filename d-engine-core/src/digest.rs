//! Digests of the replicated state, which consistency checks compare between replicas.

use crate::{Error, Result, SnapshotChecksum};

/// A hash of the replicated state. Replicas that have applied the same entries must have the same digest.
///
/// A replica whose digest differs from the majority's stops. Therefore hash the *contents* in a fixed order, and leave out whatever
/// may differ between healthy replicas, such as hash iteration order, caches and pending cleanup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StateDigest {
    /// Identifies what is hashed and how. Only digests of the same scheme are compared, so use a new number whenever a new version
    /// of the state machine would hash the same state differently.
    pub scheme: u32,
    /// The SHA-256 of the state.
    pub sha256: [u8; 32],
}

impl StateDigest {
    /// Hashes an encoding of the state. Equal states must have the same encoding.
    pub fn of(scheme: u32, encoded: &[u8]) -> Self {
        let mut sha256 = [0; 32];
        sha256.copy_from_slice(SnapshotChecksum::of(encoded).as_ref());
        Self { scheme, sha256 }
    }
}

/// A point-in-time view of the state, hashed on a background thread while the state machine continues to apply entries.
///
/// Implement [`digest`](Self::digest), and return the view from [`StateMachine::begin_digest`](crate::StateMachine::begin_digest).
///
/// ```
/// # use d_engine_core::*;
/// struct Frozen(Bytes);
///
/// impl DigestView for Frozen {
///     fn digest(self: Box<Self>, pace: &mut dyn FnMut(usize) -> Result<()>) -> Result<StateDigest> {
///         pace(self.0.len())?;
///         Ok(StateDigest::of(1, &self.0))
///     }
/// }
/// ```
pub trait DigestView: Send {
    /// Reads the whole state and returns its digest.
    ///
    /// Call `pace` with the number of bytes read since the last call, at least once per megabyte or so. It sleeps to limit the rate,
    /// and fails to cancel the check, for example at shutdown.
    ///
    /// # Errors
    /// Return an error from `pace` at once. [`Error::Corrupt`] reports damaged data and stops the replica. Any other error leaves
    /// the replica unchecked.
    fn digest(self: Box<Self>, pace: &mut dyn FnMut(usize) -> Result<(), Error>) -> Result<StateDigest, Error>;
}

/// A digest that is already computed, for a state that is small enough to be hashed between two chunks.
impl DigestView for StateDigest {
    fn digest(self: Box<Self>, _: &mut dyn FnMut(usize) -> Result<(), Error>) -> Result<StateDigest, Error> {
        Ok(*self)
    }
}
