//! The laws that compare the log and the hard state with a reference model.

use async_trait::async_trait;

use super::{StorageEngineBuilder, fresh};
use crate::model::{Checked, Place};
use crate::reopen::open_again;
use crate::storage_engine_test::reference::{Engine, histories, races, sizes};
use crate::suite::law::{LawResult, Why};

/// Random sequences of all methods, with reopens unless the engine is volatile, give the same results as a reference model.
pub async fn random_histories_match_the_model<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    histories::check(builder).await
}

/// The log stores entries of every length up to its limit, and the largest batches that a node writes.
pub async fn sizes_up_to_the_limits_are_stored<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    sizes::check(builder).await
}

/// A read that overlaps any write sees the log before or after it, and a scrub finds no damage.
pub async fn concurrent_calls_match_the_model<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    races::check(builder).await
}

#[async_trait]
impl<B: StorageEngineBuilder> Place<Engine> for B {
    async fn open_empty(&self, why: Why) -> Checked<Engine> {
        fresh(self, why).await.map(Engine::of)
    }

    async fn reopen(&self, why: Why) -> Checked<Engine> {
        why.ok("reopening the store", open_again(|| {}, || self.build()).await).map(Engine::of)
    }
}
