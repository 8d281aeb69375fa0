//! The order of the wrappers around a backend's store.

use std::sync::Arc;

use d_engine_core::{KvStore, KvView, Result};

use crate::store::deferred_delete::{SweptStore, SweptView};
use crate::store::overflow::{MergedView, OverflowStore};
use crate::store::retry::RetryStore;
use crate::store::staging::StagedView;
use crate::store::undo::{UndoShared, UndoStore};

/// Wraps a backend's store, from the inside out. Each of the first three wrappers is left out if the store does not need it.
pub(crate) fn wrap(store: Arc<dyn KvStore>, undo: Arc<UndoShared>) -> Result<SweptStore> {
    // Retries are innermost. They repeat exactly the batch that the backend received, and no other wrapper has to handle a write
    // whose outcome is unknown.
    let store = RetryStore::wrap(store);
    // Views come next, because the two outer wrappers combine several reads, which must see the same point in time.
    let store = UndoStore::wrap(store, undo)?;
    // Oversized pairs are split inside the last wrapper, whose own pairs can also exceed the backend's limits.
    let store = OverflowStore::wrap(store)?;
    // Deferred deletions and staged values are outermost. They decode records, so they need whole pairs.
    SweptStore::open(store)
}

/// Reads a backend's own view, such as that of a checkpoint, as it appears through [`wrap`].
pub(crate) fn with_wrapped_view<T>(stored: &dyn KvView, read: impl FnOnce(&dyn KvView) -> Result<T>) -> Result<T> {
    let merged = MergedView(stored);
    let staged = StagedView(&merged);
    read(&SweptView::new(&staged)?)
}
