//! Reads the records of a large range in batches, all at one revision, so that the range is never in memory as a whole.
//!
//! Each page is a separate query, so no lock or view is held while a client is slow. The state machine keeps a revision readable for
//! queries that continue an earlier page, even if it is compacted in the meantime.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use d_engine::command::{KvAnswer, KvRange, MAX_KEY_LEN};
use prost::encoding::message;
use tokio::sync::OwnedSemaphorePermit;

use super::order::{Window, has_filters, is_sorted, passes, query, weight};
use crate::backend::convert::key_value;
use crate::backend::{Call, Result, SORT_PERMITS, blocking, errors};
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::proto::mvccpb::KeyValue;

/// The maximum number of records in a page. The state machine also ends a page at 1 MiB.
pub(super) const PAGE_RECORDS: u32 = 4_096;
/// The maximum length of a protobuf message, and therefore of a unary response.
pub(crate) const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// A result of up to this many bytes stays in memory after it is measured, instead of being read again.
pub(super) const KEPT_BYTES: usize = 1 << 20;
/// For each permit that it holds, a sort keeps this fraction of its range in memory. It reads the range once per such window.
const RANGE_SHARES: usize = 64;
/// A sort takes this many permits while more than half of them are free, and otherwise one.
const PERMITS_PER_SORT: u32 = 4;
/// The minimum size of a window, and its size for a sort that finds all permits taken.
const WINDOW_BYTES_MIN: usize = 4 << 20;
const SMALL_WINDOW_BYTES: usize = 1 << 20;

/// The records of a response, in order: those in memory, followed by those that are still to be read.
pub(crate) struct Records {
    ready: VecDeque<KeyValue>,
    unread: Option<Box<Selection>>,
    /// Whether the request has changed data, so that an error must report an unknown outcome.
    pub(super) has_written: bool,
}

impl Records {
    pub(crate) fn new(ready: Vec<KeyValue>, unread: Option<Box<Selection>>) -> Self {
        Self { ready: ready.into(), unread, has_written: false }
    }

    /// Takes records until they reach `bytes`. Returns an empty list only at the end.
    pub(crate) async fn next(&mut self, bytes: usize) -> Result<Vec<KeyValue>> {
        let has_written = self.has_written;
        let failed = |status| if has_written { errors::after_write(status) } else { status };
        while self.ready.is_empty()
            && let Some(selection) = &mut self.unread
            && let Some(batch) = selection.next().await.map_err(failed)?
        {
            self.ready = batch.into();
        }
        let (mut taken, mut len) = (Vec::new(), 0);
        while len < bytes
            && let Some(record) = self.ready.pop_front()
        {
            len += encoded_len(&record);
            taken.push(record);
        }
        Ok(taken)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.ready.is_empty() && self.unread.as_ref().is_none_or(|selection| selection.next.is_none())
    }

    /// Whether the request's limit has excluded records. Valid once all are taken.
    pub(super) fn is_truncated(&self) -> bool {
        self.unread.as_ref().is_some_and(|selection| selection.is_truncated)
    }
}

/// Records that are still to be read, and the length of their encoding.
pub(crate) struct Measured {
    pub(crate) records: Records,
    pub(crate) len: usize,
}

impl From<Vec<KeyValue>> for Measured {
    fn from(records: Vec<KeyValue>) -> Self {
        Self { len: records.iter().map(encoded_len).sum(), records: Records::new(records, None) }
    }
}

/// The result of one range request: filtered, sorted and limited.
pub(crate) struct Selection {
    call: Call,
    request: RangeRequest,
    revision: u64,
    /// The query that the next batch starts with. `None` at the end.
    next: Option<KvRange>,
    /// How many more records the request's limit allows.
    left: usize,
    is_truncated: bool,
    /// For a sort: the last record so far, the size of the range, and the permit for the memory of the current batch.
    last: Option<KeyValue>,
    range_bytes: usize,
    sort_permit: Option<OwnedSemaphorePermit>,
}

impl Selection {
    /// `revision` is the state machine's, so 0 is the empty store.
    pub(super) fn new(call: &Call, request: RangeRequest, revision: u64) -> Box<Self> {
        Box::new(Self {
            call: call.clone(),
            next: (revision > 0 && !request.count_only).then(|| first_page(&request, revision)),
            left: usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX),
            request,
            revision,
            is_truncated: false,
            last: None,
            range_bytes: 0,
            sort_permit: None,
        })
    }

    /// Counts all keys in the range, regardless of filters and limit.
    pub(super) async fn count(&self) -> Result<u64> {
        if self.revision == 0 {
            return Ok(0);
        }
        let mut query = first_page(&self.request, self.revision);
        // A page instead of a plain count, because only a page renews the hold on the revision.
        (query.count_only, query.with_count, query.keys_only, query.limit) = (false, true, true, 1);
        match self.call.page(query).await? {
            KvAnswer::Counted { count, .. } => Ok(count),
            _ => Err(errors::unexpected()),
        }
    }

    /// Reads the result once, because protobuf needs the length of a message before its contents, and sets `response.more`. If the
    /// records fit in `kept_max` bytes, they may be put in `response`. Otherwise, they are returned, to be read again.
    pub(super) async fn measure(
        self: Box<Self>,
        response: &mut RangeResponse,
        mut kept_max: usize,
    ) -> Result<Option<Measured>> {
        let mut request = self.request.clone();
        if is_sorted(&request) && request.limit <= 0 {
            // The length does not depend on the order.
            request.set_sort_target(SortTarget::Key);
            kept_max = 0;
        }
        let (mut pass, mut kept, mut len) = (Self::new(&self.call, request, self.revision), Vec::new(), 0);
        while let Some(batch) = pass.next().await? {
            len += batch.iter().map(encoded_len).sum::<usize>();
            if len > RESPONSE_BYTES_MAX {
                return Err(errors::response_too_large());
            } else if len <= kept_max {
                kept.extend(batch);
            }
        }
        response.more = pass.is_truncated;
        if len > kept_max {
            return Ok(Some(Measured { records: Records::new(Vec::new(), Some(self)), len }));
        }
        response.kvs = kept;
        Ok(None)
    }

    /// Returns the next batch, which may be empty, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>> {
        let Some(mut query) = self.next.take() else { return Ok(None) };
        let (is_sorted, has_filters) = (is_sorted(&self.request), has_filters(&self.request));
        if !is_sorted && !has_filters {
            query.limit = self.left.min(PAGE_RECORDS as usize) as u32;
        }
        let (mut batch, next) = if is_sorted { self.next_sorted(query).await? } else { self.page(query).await? };
        // A further page proves that there are further results only if it cannot be filtered out.
        let has_further = next.is_some() && (is_sorted || !has_filters);
        self.is_truncated = batch.len() + usize::from(has_further) > self.left;
        self.next = next.filter(|_| !self.is_truncated);
        batch.truncate(self.left);
        self.left -= batch.len();
        if self.request.keys_only {
            batch.iter_mut().for_each(|record| record.value = Bytes::new());
        }
        Ok(Some(batch))
    }

    /// Reads the whole range to find the records that follow the previous batch. Also returns `first` if there are further ones.
    async fn next_sorted(&mut self, first: KvRange) -> Result<(Vec<KeyValue>, Option<KvRange>)> {
        if self.sort_permit.is_none() {
            // Never waits, because the permits may be held on behalf of slow clients.
            let wanted = if self.call.sorts.available_permits() > SORT_PERMITS / 2 { PERMITS_PER_SORT } else { 1 };
            self.sort_permit = Arc::clone(&self.call.sorts).try_acquire_many_owned(wanted).ok();
        }
        let share = self.range_bytes.min(RESPONSE_BYTES_MAX) / RANGE_SHARES;
        let bytes_max = match &self.sort_permit {
            Some(permit) => (share * permit.num_permits()).max(WINDOW_BYTES_MIN),
            None => SMALL_WINDOW_BYTES,
        };
        let mut window = Window::new(self.request.clone(), self.last.take(), self.left, bytes_max);
        let (mut next, mut range_bytes) = (Some(first.clone()), 0);
        while let Some(query) = next {
            let page;
            (page, next) = self.page(query).await?;
            range_bytes += page.iter().map(weight).sum::<usize>();
            window.extend(page);
            if window.is_overfull() || next.is_none() {
                window = blocking(&self.call.scans, move || window.trimmed()).await?;
            }
        }
        let (batch, has_further) = window.finish();
        (self.last, self.range_bytes) = (batch.last().cloned(), range_bytes);
        Ok((batch, has_further.then_some(first)))
    }

    /// Returns the records of a page that pass the filters, and the query for the next page.
    async fn page(&self, mut query: KvRange) -> Result<(Vec<KeyValue>, Option<KvRange>)> {
        let KvAnswer::Range { records, more, .. } = self.call.page(query.clone()).await? else {
            return Err(errors::unexpected());
        };
        query.after = records.last().map(|record| record.key.clone());
        let records = records.into_iter().map(key_value).filter(|record| passes(&self.request, record));
        Ok((records.collect(), more.then_some(query)))
    }
}

/// The query for the start of the range. It continues after a key outside the range, so that it is served from a held revision.
fn first_page(request: &RangeRequest, revision: u64) -> KvRange {
    let mut query = query(request);
    (query.whole, query.with_count, query.limit, query.revision) = (false, false, PAGE_RECORDS, revision);
    query.after = Some(match query.reverse {
        true => query.span.end.clone().unwrap_or_else(|| vec![u8::MAX; MAX_KEY_LEN + 1].into()),
        false => Bytes::new(),
    });
    query
}

/// The length of a record as an element of a repeated field. All field numbers below 16 have the same length.
fn encoded_len(record: &KeyValue) -> usize {
    message::encoded_len(1, record)
}
