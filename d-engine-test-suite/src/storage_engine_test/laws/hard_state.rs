//! Laws of term, vote and identity.

use d_engine_core::{HardState, Identity, MetaStore, StorageEngine};

use super::{StorageEngineBuilder, fresh, reopen};
use crate::suite::law::{LawResult, Why, held, not_checked};
use crate::suite::show::Show;

fn states() -> [HardState; 5] {
    let identity = Identity::unformed(3, u128::MAX - 5);
    [
        HardState::new(0, None, None),
        HardState::new(1, Some(0), None),
        HardState::new(u64::MAX, Some(u64::MAX), Some(identity)),
        HardState::new(2, None, Some(identity.form(42))),
        HardState::new(3, Some(7), Some(identity.form(u128::MAX))),
    ]
}

/// Every handle loads the most recently saved state.
pub async fn hard_state_comes_back_as_it_was<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a node that loses its saved vote can vote twice, so two leaders could be elected in the same term");
    let engine = fresh(builder, why).await?;
    let meta = engine.meta_store();
    why.ok("in a new store, load_hard_state()", meta.load_hard_state())?;
    for state in states() {
        why.ok(&format!("saving the hard state with {}", state.show()), meta.save_hard_state(&state))?;
        why.equal("the loaded hard state", why.ok("load_hard_state()", meta.load_hard_state())?, Some(state))?;
        let other = engine.meta_store().load_hard_state();
        why.equal("the hard state loaded through another handle", why.ok("load_hard_state()", other)?, Some(state))?;
    }
    why.ok("MetaStore::flush()", meta.flush())?;
    held()
}

/// A saved state survives a reopen without a flush.
pub async fn hard_state_is_durable_on_return<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a vote is sent as soon as it is saved, so it must survive a restart");
    let mut engine = fresh(builder, why).await?;
    if engine.is_volatile() {
        return not_checked("the engine is volatile");
    }
    for state in states() {
        why.ok(&format!("saving the hard state with {}", state.show()), engine.meta_store().save_hard_state(&state))?;
        engine = reopen(builder, why, engine).await?;
        let found = why.ok("after reopening the store, load_hard_state()", engine.meta_store().load_hard_state())?;
        why.equal("after reopening the store, the hard state", found, Some(state))?;
    }
    held()
}
