//! The memory budget for applying entries. It is local to a replica, and never affects a result.
//!
//! A chunk is applied in *parts*, each of which is one atomic batch of whole entries. A part ends once it holds two thirds of the
//! budget. If its last entry spends the rest, that entry continues with stubs in place of values (`stub.rs`).

/// A node may use 200 MiB in addition to its cache. RocksDB takes about 140 of them under load, and copies each batch twice.
pub(crate) const BUDGET_BYTES: usize = 12 << 20;
/// The approximate size of a key's slot, change and batch operations.
const KEY_OVERHEAD_BYTES: usize = 256;

/// Returns the length that the stored record of a user key may have.
pub(crate) type RecordLenMax<'a> = &'a dyn Fn(&[u8]) -> usize;

/// Counts the records and responses that one part holds.
#[derive(Clone, Copy)]
pub(crate) struct Budget<'a> {
    bytes_max: usize,
    held: usize,
    /// `None` if the store is in memory, where reading a long record does not copy it.
    record_len_max: Option<RecordLenMax<'a>>,
}

impl<'a> Budget<'a> {
    pub(crate) fn new(bytes_max: usize, record_len_max: Option<RecordLenMax<'a>>) -> Self {
        Self { bytes_max, held: 0, record_len_max }
    }

    pub(crate) fn spend(&mut self, bytes: usize) {
        self.held += bytes;
    }

    /// The cost of holding a stored record of `len` bytes.
    pub(crate) fn cost_of_read(&self, key: &[u8], len: usize) -> usize {
        self.record_len_max.map_or(0, |_| KEY_OVERHEAD_BYTES + 2 * key.len() + len)
    }

    /// The most that reading the record of a user key may cost.
    pub(crate) fn read_cost_max(&self, key: &[u8]) -> usize {
        self.record_len_max.map_or(0, |len_max| self.cost_of_read(key, len_max(key)))
    }

    /// Whether a call to the store whose records may cost this much has room for another key.
    pub(crate) fn may_extend_read(&self, cost: usize) -> bool {
        cost <= self.bytes_max / 4
    }

    /// Whether the part has room for another such call.
    pub(crate) fn may_read_ahead(&self) -> bool {
        self.held <= self.bytes_max / 3
    }

    /// Whether the part must end before the next entry.
    pub(crate) fn ends_part(&self) -> bool {
        self.held > self.bytes_max / 3 * 2
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.held > self.bytes_max
    }

    /// Whether a value of `len` bytes must stay out of memory. A stub would save little for a short one.
    pub(crate) fn excludes(&self, len: usize) -> bool {
        self.is_spent() && self.record_len_max.is_some() && len > self.bytes_max >> 16
    }

    /// The cost above which a deletion of several keys is deferred. Every read checks the pending deletions, so small ones are
    /// deferred only once the keys alone have overdrawn the budget.
    pub(crate) fn deletion_cost_max(&self) -> usize {
        if self.held / 2 > self.bytes_max {
            return 0;
        }
        (self.bytes_max / 3 * 2).saturating_sub(self.held).max(self.bytes_max / 6)
    }
}
