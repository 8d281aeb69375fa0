//! Runs of committed keys that uncommitted writes have deleted or replaced.
//!
//! redb stores values next to their keys, so stepping over a key reads its value. The first scan that crosses a run records it, and
//! later scans seek past it.

use std::collections::BTreeMap;
use std::sync::Mutex;

use d_engine_core::Bytes;

use crate::pages::PAGE;
use crate::unpoisoned;

/// Stepping over a smaller run costs no more than a seek.
const RUN_BYTES_MIN: usize = PAGE;

/// The known runs of one commit, by their first key. There is at most one for each uncommitted key.
#[derive(Default)]
pub(crate) struct HiddenRuns(Mutex<BTreeMap<Bytes, Run>>);

/// Every committed key from `first` to `last` is hidden from the views of `batch` and later batches.
#[derive(Clone)]
pub(crate) struct Run {
    pub(crate) first: Bytes,
    pub(crate) last: Bytes,
    batch: u64,
    bytes: usize,
}

impl HiddenRuns {
    /// Returns the known run around a pair of `bytes` bytes that is hidden as of `batch`, or else the run of only that pair.
    pub(crate) fn around(&self, key: &Bytes, bytes: usize, batch: u64) -> Run {
        let runs = unpoisoned(self.0.lock());
        match runs.range::<Bytes, _>(..=key).next_back() {
            Some((_, run)) if *key <= run.last && run.batch <= batch => run.clone(),
            _ => Run { first: key.clone(), last: key.clone(), batch, bytes },
        }
    }

    /// Records a run in place of those that start within it.
    pub(crate) fn record(&self, run: Option<Run>) {
        let Some(run) = run.filter(|run| run.bytes >= RUN_BYTES_MIN && run.first != run.last) else { return };
        let mut runs = unpoisoned(self.0.lock());
        while let Some(first) = runs.range::<Bytes, _>(&run.first..=&run.last).next().map(|(first, _)| first.clone()) {
            runs.remove(&first);
        }
        runs.insert(run.first.clone(), run);
    }
}

impl Run {
    /// Joins two runs that have no committed key between them.
    pub(crate) fn join(self, other: Self) -> Self {
        Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
            batch: self.batch.max(other.batch),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}
