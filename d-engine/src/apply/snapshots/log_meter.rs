//! Measures the log that has accumulated since the last snapshot.

use std::sync::Arc;

use d_engine_core::{Entry, LogStore};

use crate::space::log_sizes::LogSizes;

/// The most disk space that an entry is expected to waste. The file log starts a new page after each fsync.
const PADDING_BYTES_MAX: u64 = 4096;

#[derive(Default)]
pub(super) struct LogMeter {
    /// The disk space of the entries that were applied since the last snapshot, in this run.
    bytes: u64,
    /// The part of `bytes` that the latest build covers.
    covered_bytes: u64,
    /// What the entries since the latest build occupy beyond their encoded length.
    padding_bytes: u64,
    /// The latest entries, which count with their encoded length until the log has measured them.
    unmeasured: Option<Unmeasured>,
    /// Whether the log reports its disk space, once it has been asked.
    is_log_measurable: Option<bool>,
    /// The last entry that an earlier run has applied. A background task measures those that follow the last snapshot.
    restored: u64,
    sizes: Arc<LogSizes>,
    /// The size of the latest entries, which `sizes` does not include yet.
    span_bytes: u64,
}

struct Unmeasured {
    first: u64,
    last: u64,
    encoded_bytes: u64,
}

impl LogMeter {
    pub(super) fn new(restored: u64) -> Self {
        let meter = Self { restored, ..Self::default() };
        meter.sizes.push(restored, 0);
        meter
    }

    pub(super) fn sizes(&self) -> (Arc<LogSizes>, u64) {
        (Arc::clone(&self.sizes), self.restored)
    }

    /// A build begins that covers all entries so far.
    pub(super) fn cover(&mut self) {
        self.covered_bytes = self.bytes;
        self.padding_bytes = 0;
    }

    /// A snapshot is complete. If it `is_behind` the state, the entries that were applied during its build stay in the log.
    pub(super) fn forget_covered(&mut self, is_behind: bool) {
        let covered_bytes = std::mem::take(&mut self.covered_bytes);
        self.bytes = if is_behind { self.bytes.saturating_sub(covered_bytes) } else { 0 };
        self.padding_bytes = self.padding_bytes.min(self.bytes);
    }

    /// The disk space of the entries that were applied since the snapshot at `last_at`.
    pub(super) fn bytes(&self, last_at: u64) -> u64 {
        self.bytes + if self.restored > last_at { self.sizes.bytes_of(self.restored) } else { 0 }
    }

    /// The same without padding, as far as that is known.
    pub(super) fn encoded_bytes(&self, last_at: u64) -> u64 {
        self.bytes(last_at).saturating_sub(self.padding_bytes)
    }

    pub(super) fn count(&mut self, entry: &Entry) {
        let len = entry.encoded_len() as u64;
        let unmeasured = self.unmeasured.get_or_insert(Unmeasured { first: entry.index, last: 0, encoded_bytes: 0 });
        (unmeasured.last, unmeasured.encoded_bytes) = (entry.index, unmeasured.encoded_bytes + len);
        self.add(entry.index, len);
    }

    /// Adds what the latest entries occupy beyond their encoded length. Only the apply thread may call the log.
    pub(super) fn measure(&mut self, log: &dyn LogStore, last_at: u64) {
        if self.is_log_measurable.is_none() {
            let restored_bytes = log.disk_bytes(last_at + 1..=self.restored);
            self.sizes.raise(self.restored, restored_bytes.unwrap_or(0));
            self.is_log_measurable = Some(restored_bytes.is_some());
        }
        if let Some(Unmeasured { first, last, encoded_bytes }) = self.unmeasured.take()
            && let Some(bytes) = log.disk_bytes(first..=last)
        {
            let padding_bytes = bytes.saturating_sub(encoded_bytes);
            self.padding_bytes += padding_bytes;
            self.add(last, padding_bytes);
        }
    }

    /// The most that [`measure`](Self::measure) is expected to add.
    pub(super) fn unmeasured_bytes_max(&self) -> u64 {
        let unmeasured = self.unmeasured.as_ref().filter(|_| self.is_log_measurable == Some(true));
        unmeasured.map_or(0, |it| (it.last + 1).saturating_sub(it.first).saturating_mul(PADDING_BYTES_MAX))
    }

    fn add(&mut self, last: u64, bytes: u64) {
        (self.bytes, self.span_bytes) = (self.bytes + bytes, self.span_bytes + bytes);
        if self.span_bytes >= LogSizes::SPAN_BYTES {
            self.sizes.push(last, std::mem::take(&mut self.span_bytes));
        }
    }
}
