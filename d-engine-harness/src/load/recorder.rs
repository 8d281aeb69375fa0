//! Records latencies during a round. Each caller buffers a few, and then adds them to a shared histogram.
//!
//! A histogram is 256 KiB. One for each of a thousand callers would not fit in any cache, so the benchmark would
//! measure memory access.

use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Result;
use super::round::Outcomes;

/// Histograms that the callers share.
const PARTS: usize = 4;
/// Latencies that a caller buffers.
const BUFFER_LEN: usize = 32;

/// The shared histograms of one round.
pub(crate) struct Histograms {
    parts: Vec<Arc<Mutex<Outcomes>>>,
}

impl Histograms {
    pub(crate) fn new() -> Result<Self> {
        let parts = (0..PARTS).map(|_| Ok(Arc::new(Mutex::new(Outcomes::new()?)))).collect::<Result<_>>()?;
        Ok(Self { parts })
    }

    /// The sum of all histograms; callers must have ended.
    pub(crate) fn sum(self) -> Result<Outcomes> {
        let mut all = Outcomes::new()?;
        for part in &self.parts {
            all.add(&locked(part))?;
        }
        Ok(all)
    }
}

fn locked(part: &Mutex<Outcomes>) -> MutexGuard<'_, Outcomes> {
    part.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The buffer of one caller; dropping it records what is left.
pub(crate) struct Recorder {
    part: Arc<Mutex<Outcomes>>,
    latencies: Vec<u64>,
}

impl Recorder {
    pub(crate) fn new(histograms: &Histograms, caller: usize) -> Self {
        let part = Arc::clone(&histograms.parts[caller % PARTS]);
        Self { part, latencies: Vec::with_capacity(BUFFER_LEN) }
    }

    /// Records the latency of an answered call, in nanoseconds.
    pub(crate) fn record(&mut self, latency: u64) {
        self.latencies.push(latency);
        if self.latencies.len() >= BUFFER_LEN {
            self.flush();
        }
    }

    pub(crate) fn record_error(&self, error: impl Display) {
        locked(&self.part).fail(error);
    }

    fn flush(&mut self) {
        let mut outcomes = locked(&self.part);
        for latency in self.latencies.drain(..) {
            outcomes.latencies.saturating_record(latency);
        }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_of_every_caller_is_counted_once() {
        let histograms = Histograms::new().unwrap();
        for caller in 0..2 * PARTS {
            let mut recorder = Recorder::new(&histograms, caller);
            (0..100).for_each(|latency| recorder.record(latency));
            recorder.record_error("refused");
        }
        let outcomes = histograms.sum().unwrap();
        assert_eq!((outcomes.latencies.len(), outcomes.errors), (200 * PARTS as u64, 2 * PARTS as u64));
        assert_eq!(outcomes.first_error.as_deref(), Some("refused"));
    }
}
