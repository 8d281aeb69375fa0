//! What the reference models of all suites share: seeded histories, races, scrubs and unusual data.
//!
//! The models use trait objects, so that they are compiled once instead of once per store.

pub(crate) mod atomic;
pub(crate) mod data;
pub(crate) mod histories;
pub(crate) mod metrics;
pub(crate) mod races;
pub(crate) mod scrubs;

use std::pin::Pin;

use async_trait::async_trait;

use crate::suite::law::{LawResult, Violation, Why};

pub(crate) type Checked<T = ()> = Result<T, Violation>;

/// Whether the laws that search for faults try only a fixed sample of their cases.
pub(crate) fn is_quick() -> bool {
    std::env::var_os("D_ENGINE_TEST_SUITE_QUICK").is_some_and(|value| value == "1")
}

/// The location of a store of type `T`. The caller drops the store before it opens it again.
#[async_trait]
pub(crate) trait Place<T>: Sync {
    async fn open_empty(&self, why: Why) -> Checked<T>;
    async fn reopen(&self, why: Why) -> Checked<T>;
}

/// A law in progress. An unboxed future would be compiled in every crate that awaits it.
pub(crate) type Checking<'a> = Pin<Box<dyn Future<Output = LawResult> + Send + 'a>>;
