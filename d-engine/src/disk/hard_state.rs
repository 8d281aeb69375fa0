//! Remembers the saved hard state, so that a scrub can write it again to any store.

use std::sync::{Arc, Mutex};

use d_engine_core::{Error, HardState, MetaStore, Result, Scrubber};

use crate::util::sync::lock;

/// A store, and the state that it is known to hold.
pub(crate) struct RememberedMeta {
    store: Arc<dyn MetaStore>,
    /// Locked during every save, so that a rewrite never replaces a newer state. `None` after a failed save.
    saved: Mutex<Option<HardState>>,
}

impl RememberedMeta {
    pub(crate) fn new(store: Arc<dyn MetaStore>) -> Self {
        Self { store, saved: Mutex::default() }
    }

    /// Saves the current state again. Blocks.
    pub(crate) fn rewrite(&self) -> Result<()> {
        let saved = lock(&self.saved);
        self.store.save_hard_state(saved.as_ref().ok_or_else(|| Error::invalid("the saved hard state is not known"))?)
    }
}

impl MetaStore for RememberedMeta {
    fn save_hard_state(&self, state: &HardState) -> Result<()> {
        let mut saved = lock(&self.saved);
        *saved = None;
        self.store.save_hard_state(state).inspect(|()| *saved = Some(*state))
    }

    fn load_hard_state(&self) -> Result<Option<HardState>> {
        let mut saved = lock(&self.saved);
        self.store.load_hard_state().inspect(|loaded| *saved = saved.or(*loaded))
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.store.scrub(scrubber)
    }
}
