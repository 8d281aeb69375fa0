//! Facts that the nodes may no longer show: which terms had a leader, and which entries were
//! committed.

use d_engine_core::Entry;

use super::canonical::Numbering;
use super::store::Renumber;

/// The history that the laws are checked against.
#[derive(Debug, Clone)]
pub(super) struct History {
    /// The terms that had a leader.
    pub(super) led: Vec<u64>,
    /// The committed log. Each entry has the term of the node that first saw it committed.
    pub(super) chosen: Vec<(Entry, u64)>,
}

impl Renumber for History {
    fn renumber(&mut self, _names: &Numbering) {}
}
