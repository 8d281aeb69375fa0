//! Lets a law that crashes a database server run alone, because the other laws of the process use the same server.

use std::cell::RefCell;
use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use d_engine_core::sync::{read_lock, write_lock};

static SERVER: RwLock<()> = RwLock::new(());

thread_local! {
    /// A law stays on one thread.
    static SHARE: RefCell<Option<RwLockReadGuard<'static, ()>>> = const { RefCell::new(None) };
}

/// Keeps other threads from crashing the server until it is dropped.
pub(crate) struct Shared;

impl Shared {
    pub(crate) fn wait() -> Self {
        drop(SHARE.take());
        SHARE.set(Some(read_lock(&SERVER)));
        Self
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        drop(SHARE.take());
    }
}

/// The right to crash the server. No other law runs until it is dropped.
pub(crate) struct Alone {
    _guard: RwLockWriteGuard<'static, ()>,
}

impl Alone {
    /// Gives up this thread's share, so the caller must have no store open.
    pub(crate) fn wait() -> Self {
        drop(SHARE.take());
        Self { _guard: write_lock(&SERVER) }
    }
}
