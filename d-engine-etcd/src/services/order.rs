//! The filters and sort orders of a range request. The state machine reads only in key order.

use std::cmp::Ordering;

use d_engine::command::KvRange;

use crate::backend::convert::span;
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::mvccpb::KeyValue;

/// Returns the query that reads everything that a request needs, at the current revision.
pub(super) fn query(request: &RangeRequest) -> KvRange {
    let mut query = KvRange::new(span(&request.key, &request.range_end));
    (query.whole, query.with_count, query.count_only) = (true, true, request.count_only);
    query.keys_only = request.keys_only && request.sort_target() != SortTarget::Value;
    if !is_sorted(request) {
        query.reverse = request.sort_order() == SortOrder::Descend;
        query.limit = if has_filters(request) { 0 } else { u32::try_from(request.limit).unwrap_or(0) };
    }
    query
}

/// Whether the request sorts by something other than the key.
pub(super) fn is_sorted(request: &RangeRequest) -> bool {
    request.sort_target() != SortTarget::Key
}

pub(super) fn has_filters(request: &RangeRequest) -> bool {
    [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision]
        != [0; 4]
}

pub(super) fn passes(request: &RangeRequest, record: &KeyValue) -> bool {
    let within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    within(record.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && within(record.create_revision, request.min_create_revision, request.max_create_revision)
}

/// The order of the response. Ties are in ascending key order.
pub(super) fn order(request: &RangeRequest, left: &KeyValue, right: &KeyValue) -> Ordering {
    let ascending = match request.sort_target() {
        SortTarget::Key => left.key.cmp(&right.key),
        SortTarget::Version => left.version.cmp(&right.version),
        SortTarget::Create => left.create_revision.cmp(&right.create_revision),
        SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
        SortTarget::Value => left.value.cmp(&right.value),
    };
    let requested = if request.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending };
    requested.then_with(|| left.key.cmp(&right.key))
}

/// Collects, from records in any order, those that come next in the order of the response.
pub(super) struct Window {
    request: RangeRequest,
    /// The exclusive bounds: the last record of the previous window, and the first record that did not fit in this one.
    after: Option<KeyValue>,
    before: Option<KeyValue>,
    records: Vec<KeyValue>,
    bytes: usize,
    len_max: usize,
    bytes_max: usize,
}

impl Window {
    pub(super) fn new(request: RangeRequest, after: Option<KeyValue>, len_max: usize, bytes_max: usize) -> Self {
        Self { request, after, before: None, records: Vec::new(), bytes: 0, len_max, bytes_max }
    }

    pub(super) fn extend(&mut self, records: Vec<KeyValue>) {
        for record in records {
            if self.after.as_ref().is_none_or(|after| order(&self.request, after, &record).is_lt())
                && self.before.as_ref().is_none_or(|before| order(&self.request, &record, before).is_lt())
            {
                self.bytes += weight(&record);
                self.records.push(record);
            }
        }
    }

    /// Whether it is time to trim. The margin amortizes the cost of sorting.
    pub(super) fn is_overfull(&self) -> bool {
        self.records.len() / 2 > self.len_max || self.bytes > self.bytes_max / 2 * 3
    }

    /// Sorts the records, and drops those beyond the limits. At least one remains.
    pub(super) fn trimmed(mut self) -> Self {
        self.records.sort_by(|left, right| order(&self.request, left, right));
        while self.records.len() > 1
            && (self.records.len() > self.len_max || self.bytes > self.bytes_max)
            && let Some(dropped) = self.records.pop()
        {
            self.bytes -= weight(&dropped);
            self.before = Some(dropped);
        }
        self
    }

    /// Returns the records of a trimmed window, and whether others follow them.
    pub(super) fn finish(self) -> (Vec<KeyValue>, bool) {
        (self.records, self.before.is_some())
    }
}

/// The memory that a record occupies, unless it shares its key and value with the store.
pub(super) fn weight(record: &KeyValue) -> usize {
    size_of::<KeyValue>() + record.key.len() + record.value.len()
}
