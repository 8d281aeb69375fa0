//! A distributed lock with fencing tokens.
//!
//! A paused process may find out too late that its lease has expired and another process holds the lock. No lock
//! service can prevent that, but the stale holder's writes can be made to fail. [`Claim::put`] and [`Claim::txn`]
//! do so with a comparison in the same transaction. To protect an external resource, send it the
//! [`token`](Claim::token) with each request, and have it reject tokens lower than the highest it has seen.

use std::future::pending;
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;

use super::{Claim, Result, directory};
use crate::KeyValue;

/// A distributed lock held by this process.
///
/// It dereferences to [`Claim`]. If it is dropped without [`release`](Lock::release), the lock is released when its
/// lease expires.
#[derive(Debug)]
pub struct Lock {
    claim: Claim,
}

impl Lock {
    /// Acquires the lock `name`, waiting until it is free.
    ///
    /// Waiters acquire the lock in the order in which they requested it. If this process dies, the lock is released
    /// after `ttl`.
    ///
    /// # Errors
    /// `Lost` if the lease expired while waiting, because no node could be reached. `Name` if `name` is empty or
    /// contains a slash.
    ///
    /// # Cancel safety
    /// If the future is dropped, its place in the queue remains for up to `ttl` and delays later waiters. Use
    /// [`acquire_unless`](Lock::acquire_unless) to leave the queue immediately.
    pub async fn acquire(store: &KeyValue, name: &str, ttl: Duration) -> Result<Self> {
        let lock = Self::acquire_unless(store, name, Bytes::new(), ttl, pending::<()>()).await?;
        Ok(lock.expect("a pending future never cancels the wait"))
    }

    /// Like [`acquire`](Lock::acquire), but leaves the queue immediately and returns `None` if `given_up` completes
    /// first.
    ///
    /// For a timeout, pass `sleep(limit)` as `given_up`. `holder` is stored as the value of this process's key under
    /// `lock/NAME/`, so that others can see who holds the lock and who is waiting.
    ///
    /// # Errors
    /// See [`acquire`](Lock::acquire).
    pub async fn acquire_unless(
        store: &KeyValue,
        name: &str,
        holder: impl Into<Bytes>,
        ttl: Duration,
        given_up: impl Future,
    ) -> Result<Option<Self>> {
        let claim = Claim::hold(store, directory("lock", name)?, holder.into(), ttl, given_up).await?;
        Ok(claim.map(|claim| Self { claim }))
    }

    /// Releases the lock to the next waiter.
    ///
    /// # Errors
    /// Fails if the store is unreachable or refuses the request. The lock is then released when its lease expires.
    pub async fn release(self) -> Result<()> {
        self.claim.leave().await
    }
}

impl Deref for Lock {
    type Target = Claim;

    fn deref(&self) -> &Claim {
        &self.claim
    }
}

impl From<Lock> for Claim {
    fn from(lock: Lock) -> Self {
        lock.claim
    }
}

impl KeyValue {
    /// Acquires the lock `name`, waiting until it is free. Shorthand for [`Lock::acquire`].
    ///
    /// # Errors
    /// See [`Lock::acquire`].
    pub async fn lock(&self, name: &str, ttl: Duration) -> Result<Lock> {
        Lock::acquire(self, name, ttl).await
    }
}
