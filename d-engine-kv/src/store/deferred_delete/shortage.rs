//! The limits on deletions while the disk is short of space.
//!
//! Deleted records then stay in place, each under a pending [`Removal`]. Every read decodes the list of removals, so the leader
//! asks for a compaction before the list grows long.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use crate::store::removal::Removal;

/// The size of the list from which the history must be compacted: about a thousand deletions of short keys.
const COMPACTION_LIST_BYTES: usize = 64 << 10;
/// The size of the list from which a chunk copies its records if that writes less. The difference is for the deletions in flight.
const LONG_LIST_BYTES: usize = 128 << 10;
/// The size of the list from which all records are copied.
const LIST_BYTES_MAX: usize = 1 << 20;
const UNLIMITED: u64 = u64::MAX;

pub(crate) struct Shortage {
    /// The bytes that may still be copied into the history.
    allowance: AtomicU64,
    /// The encoded size of the pending removals that keep history, and whether the oldest is one of them.
    list_bytes: AtomicUsize,
    oldest_keeps_history: AtomicBool,
}

impl Shortage {
    pub(super) fn new(pending: &[Removal]) -> Self {
        let shortage = Self { allowance: UNLIMITED.into(), list_bytes: 0.into(), oldest_keeps_history: false.into() };
        shortage.note_pending(pending);
        shortage
    }

    /// Begins or continues a shortage in which `bytes` may be copied in total. `None` ends it.
    pub(crate) fn limit_copies(&self, bytes: Option<u64>) {
        match bytes {
            Some(bytes) => _ = self.allowance.fetch_min(bytes, SeqCst),
            None => self.allowance.store(UNLIMITED, SeqCst),
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.allowance.load(SeqCst) != UNLIMITED
    }

    /// Counts a copy of `bytes`, or returns false if it exceeds the allowance.
    pub(crate) fn try_copy(&self, bytes: usize) -> bool {
        let spend = |left: u64| if left == UNLIMITED { Some(left) } else { left.checked_sub(bytes as u64) };
        self.allowance.fetch_update(SeqCst, SeqCst, spend).is_ok()
    }

    /// How many bytes the list may grow by in order to avoid copies; 0 without a shortage.
    pub(crate) fn list_room(&self) -> usize {
        if self.is_active() { LIST_BYTES_MAX.saturating_sub(self.list_bytes.load(SeqCst)) } else { 0 }
    }

    /// Whether to copy `bytes` rather than rewrite a long list. No leader limits the list of a follower outside its quorum.
    pub(crate) fn prefers_copy(&self, bytes: usize) -> bool {
        self.list_bytes.load(SeqCst) >= LONG_LIST_BYTES.max(bytes)
    }

    pub(crate) fn needs_compaction(&self) -> bool {
        self.is_active() && self.list_bytes.load(SeqCst) >= COMPACTION_LIST_BYTES
    }

    pub(super) fn pauses_sweep(&self) -> bool {
        self.is_active() && self.oldest_keeps_history.load(SeqCst)
    }

    pub(super) fn note_pending(&self, pending: &[Removal]) {
        let with_history = pending.iter().filter(|removal| removal.keeps_history);
        self.list_bytes.store(with_history.map(Removal::encoded_len).sum(), SeqCst);
        self.oldest_keeps_history.store(pending.first().is_some_and(|oldest| oldest.keeps_history), SeqCst);
    }
}
