//! The laws that compare a key-value store with a reference model.

use async_trait::async_trait;

use super::{KvStoreBuilder, fresh};
use crate::kv_store_test::reference::{Store, checkpoints, histories, key_shapes, races, reclaim, sizes};
use crate::model::{Checked, Place};
use crate::reopen::open_again;
use crate::suite::law::{LawResult, Why};

/// Random sequences of all methods, with reopens unless the store is volatile, give the same results as a reference model.
pub async fn random_histories_match_the_model<B: KvStoreBuilder>(builder: &B) -> LawResult {
    histories::check(builder).await
}

/// The store holds keys and values of every length up to its limits, and large batches. `memory_bytes` follows the contents.
pub async fn sizes_up_to_the_limits_are_stored<B: KvStoreBuilder>(builder: &B) -> LawResult {
    sizes::check(builder).await
}

/// Scans in both directions work across many pages of integer keys, long shared prefixes, and runs of `0x00` and `0xff`.
pub async fn scans_cross_pages_with_any_keys<B: KvStoreBuilder>(builder: &B) -> LawResult {
    key_shapes::check(builder).await
}

/// A read that overlaps any write sees the store before or after it, a scrub finds no damage, and a flush loses no write.
pub async fn concurrent_calls_match_the_model<B: KvStoreBuilder>(builder: &B) -> LawResult {
    races::check(builder).await
}

/// After a large deletion, `reclaim_space` keeps the contents, open views and concurrent writes, whether or not it is cancelled.
pub async fn reclaiming_space_changes_nothing<B: KvStoreBuilder>(builder: &B) -> LawResult {
    reclaim::check(builder).await
}

/// If the store has checkpoints, each one keeps its contents after it has been moved, and after the store has changed or is gone.
pub async fn a_checkpoint_keeps_its_contents<B: KvStoreBuilder>(builder: &B) -> LawResult {
    checkpoints::check(builder).await
}

#[async_trait]
impl<B: KvStoreBuilder> Place<Store> for B {
    async fn open_empty(&self, why: Why) -> Checked<Store> {
        fresh(self, why).await.map(|store| Store(store))
    }

    async fn reopen(&self, why: Why) -> Checked<Store> {
        why.ok("reopening the store", open_again(|| {}, || self.build()).await).map(|store| Store(store))
    }
}
