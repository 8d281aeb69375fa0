//! Runs seeded histories against a model, and shrinks the first one that fails.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use fastrand::Rng;

use super::{Checked, is_quick};
use crate::suite::law::{LawResult, Violation, held, unwinding};

/// Every store runs `HISTORIES_MIN` histories, and a fast one runs more until `TIME` is over.
const HISTORIES_MIN: u64 = 16;
const HISTORIES_MAX: u64 = 1_000;
const TIME: Duration = Duration::from_secs(10);
const QUICK_HISTORIES: u64 = 4;
const STEPS: usize = 50;
const SHRINK_TIME_MAX: Duration = Duration::from_secs(10);

/// One call. Its arguments follow from the seed and the model's state, so a history stays legal when steps are removed.
#[derive(Clone, Copy)]
pub(crate) struct Step<K> {
    pub(crate) kind: K,
    pub(crate) seed: u64,
    /// Whether the store is read afterwards. Some histories rarely read, because a read can refresh a stale cache.
    pub(crate) is_observed: bool,
}

#[async_trait]
pub(crate) trait Model: Sync {
    type Kind: Copy + Send + Sync + 'static;
    /// The kinds of steps, with their weights.
    const KINDS: &'static [(Self::Kind, usize)];

    /// Runs the steps on an empty store, and describes each in `calls` before it starts.
    async fn replay(&self, steps: &[Step<Self::Kind>], calls: &mut Vec<String>) -> Checked;
}

pub(crate) async fn check<M: Model>(model: &M) -> LawResult {
    let started = Instant::now();
    for seed in 0..if is_quick() { QUICK_HISTORIES } else { HISTORIES_MAX } {
        if seed >= HISTORIES_MIN && started.elapsed() > TIME {
            break;
        }
        let steps = history(M::KINDS, seed);
        if let Some(failure) = failure_of(model, &steps).await {
            let (violation, calls) = shrink(model, steps, failure).await;
            return Err(violation.with_note("history", format!("{} (shrunk from seed {seed})", calls.join("; "))));
        }
    }
    held()
}

fn history<K: Copy>(kinds: &[(K, usize)], seed: u64) -> Vec<Step<K>> {
    let mut random = Rng::with_seed(seed);
    // Each history favours other kinds, so that rare calls also follow each other.
    let weighted = |&(kind, weight): &(K, usize)| vec![kind; weight * if random.u8(..3) == 0 { 4 } else { 1 }];
    let kinds: Vec<K> = kinds.iter().flat_map(weighted).collect();
    let step = |at| Step {
        kind: kinds[random.usize(..kinds.len())],
        seed: random.u64(..),
        is_observed: seed % 4 != 3 || at % 5 == 4,
    };
    (0..STEPS).map(step).collect()
}

type Failure = (Violation, Vec<String>);

async fn failure_of<M: Model>(model: &M, steps: &[Step<M::Kind>]) -> Option<Failure> {
    let mut calls = Vec::new();
    let violation = unwinding(model.replay(steps, &mut calls)).await.and_then(|result| result).err()?;
    Some((violation, calls))
}

/// Removes ever shorter runs of steps for as long as the rest still fails.
async fn shrink<M: Model>(model: &M, mut steps: Vec<Step<M::Kind>>, mut failure: Failure) -> Failure {
    let started = Instant::now();
    for len in [32, 16, 8, 4, 2, 1, 2, 1] {
        let mut end = steps.len();
        while end > 0 && started.elapsed() < SHRINK_TIME_MAX {
            let start = end.saturating_sub(len);
            let shorter = [&steps[..start], &steps[end..]].concat();
            if let Some(found) = failure_of(model, &shorter).await {
                (steps, failure) = (shorter, found);
            }
            end = start;
        }
    }
    failure
}
