//! KV.Range and KV.RangeStream. A result that fits in one page takes a single query; a larger one is a [`Selection`].

use d_engine::ReadMode;
use d_engine::command::{KeySpan, KvAnswer, KvQuery, KvRange, KvRecord, MAX_KEY_LEN};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tonic::{Code, Status};

use super::Streamed;
use super::order::{has_filters, is_sorted, order, passes, query};
use super::selection::{KEPT_BYTES, Measured, PAGE_RECORDS, Records, Selection};
use crate::backend::convert::{key_value, machine_revision};
use crate::backend::{Call, Messages, Result, blocking, errors};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};

/// More records are sorted and filtered on another thread, because the other calls of a connection share this task.
const FEW_RECORDS: usize = 1_000;
/// A message of RangeStream ends once its records reach this many bytes.
const CHUNK_BYTES: usize = 128 << 10;

pub(crate) async fn unary(call: &Call, request: RangeRequest) -> Result<Streamed<RangeResponse>> {
    let (mut response, selection) = open(call, request).await?;
    let Some(selection) = selection else { return Ok(Streamed::new(response, None)) };
    let records = Box::pin(selection.measure(&mut response, KEPT_BYTES)).await?;
    Ok(Streamed::new(response, records))
}

/// As in etcd, only the last message has the header, `more` and `count`.
pub(crate) fn stream(call: Call, mut requests: Messages<RangeRequest>) -> Messages<RangeStreamResponse> {
    let chunks = async move {
        let request = requests.try_next().await?.unwrap_or_default();
        check_streamable(&request)?;
        let (mut last, selection) = open(&call, request).await?;
        let reserved =
            selection.as_ref().map(|_| call.client.try_reserve_response().ok_or(errors::BUSY)).transpose()?;
        let records = Records::new(std::mem::take(&mut last.kvs), selection);
        let next = |state: Option<(Records, RangeResponse, _)>| async move {
            let Some((mut records, last, reserved)) = state else { return Ok(None) };
            let kvs = records.next(CHUNK_BYTES).await?;
            let (chunk, state) = match records.is_finished() {
                true => (RangeResponse { kvs, more: last.more || records.is_truncated(), ..last }, None),
                false => (RangeResponse { kvs, ..RangeResponse::default() }, Some((records, last, reserved))),
            };
            Result::Ok(Some((RangeStreamResponse { range_response: Some(chunk) }, state)))
        };
        Ok::<_, Status>(stream::try_unfold(Some((records, last, reserved)), next))
    };
    stream::once(chunks).try_flatten().boxed()
}

/// Returns the whole response in memory, for requests that have a small limit.
pub(super) async fn range(call: &Call, request: RangeRequest) -> Result<RangeResponse> {
    let (mut response, selection) = open(call, request).await?;
    if selection.is_some() {
        let mut records = Records::new(Vec::new(), selection);
        while !records.is_finished() {
            response.kvs.extend(Box::pin(records.next(usize::MAX)).await?);
        }
        response.more = records.is_truncated();
    }
    Ok(response)
}

/// Reads the first page. Returns the complete response, or its header and count together with a selection of all its records.
pub(super) async fn open(call: &Call, request: RangeRequest) -> Result<(RangeResponse, Option<Box<Selection>>)> {
    check(&request)?;
    let mode = if request.serializable { ReadMode::Local } else { ReadMode::Linearizable };
    let requested = machine_revision(request.revision);
    let answer = match requested {
        None if request.range_end.is_empty() && request.key.len() <= MAX_KEY_LEN => {
            call.ask(KvQuery::Get { key: request.key.clone() }, mode).await?
        }
        // Boxed to keep the future of a get small.
        _ => Box::pin(first_page(call, &request, mode)).await?,
    };
    let (count, records, revision) = match answer {
        KvAnswer::Get { record, revision } => (u64::from(record.is_some()), Vec::from_iter(record), revision),
        KvAnswer::Counted { records, more, count, revision } if is_complete(&request, &records, more) => {
            (count, records, revision)
        }
        KvAnswer::Counted { count, revision, .. } => {
            let head =
                RangeResponse { header: call.header(revision), count: count.cast_signed(), ..Default::default() };
            return Ok((head, Some(Selection::new(call, request, requested.unwrap_or(revision)))));
        }
        KvAnswer::Count { count, revision } => (count, Vec::new(), revision),
        _ => return Err(errors::unexpected()),
    };
    let response = if records.len() <= FEW_RECORDS {
        response(&request, records, count)
    } else {
        Box::pin(blocking(&call.scans, move || response(&request, records, count))).await?
    };
    Ok((RangeResponse { header: call.header(revision), ..response }, None))
}

async fn first_page(call: &Call, request: &RangeRequest, mode: ReadMode) -> Result<KvAnswer> {
    let (mut query, revision) = (query(request), machine_revision(request.revision));
    // The empty store, which the state machine cannot name because it takes 0 for the current revision.
    if revision == Some(0) {
        call.check(&KvQuery::Range(query).needs()).await?;
        let revisions = call.revisions(mode).await?;
        if revisions.first > 0 {
            return Err(errors::COMPACTED.into());
        }
        return Ok(KvAnswer::Count { count: 0, revision: revisions.current });
    }
    query.revision = revision.unwrap_or(0);
    if query.span.is_empty() || query.span.single_key().is_some() {
        return call.ask(KvQuery::Range(query), mode).await;
    }
    // Without history, a second page could not be read at the same revision.
    if call.prepare_scan(&query.span, mode).await?.has_history {
        query.whole = false;
        query.limit = if query.limit == 0 { PAGE_RECORDS } else { query.limit.min(PAGE_RECORDS) };
    }
    call.page(query).await
}

/// Returns whether a write should leave out its read of `span`, and use [`read_after_write`] instead. If so, the state machine holds
/// the current revision. `keys_left` is the number of keys that the write may still read itself.
pub(super) async fn is_too_large_for_write(call: &Call, span: KeySpan, keys_left: &mut u32) -> Result<bool> {
    if span.is_empty() || span.single_key().is_some() || !call.prepare_scan(&span, ReadMode::Local).await?.has_history {
        return Ok(false);
    }
    let mut query = KvRange::new(span);
    query.limit = (*keys_left).clamp(1, PAGE_RECORDS);
    let KvAnswer::Range { records, more, .. } = call.page(query).await? else { return Err(errors::unexpected()) };
    *keys_left = keys_left.saturating_sub(records.len() as u32);
    Ok(more)
}

/// Reads a range from history on behalf of a command that has been applied. See [`Selection::measure`] for `kept_max` and the result.
pub(super) async fn read_after_write(
    call: &Call,
    request: RangeRequest,
    kept_max: usize,
    has_written: bool,
) -> Result<(RangeResponse, Option<Measured>)> {
    let read = async {
        // A follower has the leader's result before it has applied the command itself.
        call.revisions(ReadMode::Linearizable).await?;
        let revision = machine_revision(request.revision).unwrap_or(0);
        let selection = Selection::new(call, request, revision);
        let mut response = RangeResponse { count: selection.count().await?.cast_signed(), ..RangeResponse::default() };
        let mut list = selection.measure(&mut response, kept_max).await?;
        if let Some(list) = &mut list {
            list.records.has_written = has_written;
        }
        Ok((response, list))
    };
    read.await.map_err(|status| if has_written { errors::after_write(status) } else { status })
}

pub(super) fn check(request: &RangeRequest) -> Result<()> {
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY.into());
    }
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(errors::INVALID_SORT.into());
    }
    Ok(())
}

/// Rejects the same requests as etcd, whose clients then fall back to Range.
fn check_streamable(request: &RangeRequest) -> Result<()> {
    check(request)?;
    let unsupported = match request.sort_order() {
        SortOrder::Descend => "custom sort orders",
        SortOrder::Ascend if is_sorted(request) => "custom sort orders",
        _ if has_filters(request) => "revision filters",
        _ => return Ok(()),
    };
    Err(Status::new(Code::Unimplemented, format!("RangeStream does not support {unsupported}")))
}

/// Whether the first page of [`query`] has all records that the response needs.
pub(super) fn is_complete(request: &RangeRequest, records: &[KvRecord], more: bool) -> bool {
    !more || !records.is_empty() && records.len() == query(request).limit as usize
}

/// Builds the response without its header from a complete page: filters, sorts, and then applies the limit.
pub(super) fn response(request: &RangeRequest, records: Vec<KvRecord>, count: u64) -> RangeResponse {
    let mut response = RangeResponse { count: count.cast_signed(), ..RangeResponse::default() };
    if request.count_only {
        return response;
    }
    response.more = (records.len() as u64) < count;
    response.kvs = records.into_iter().map(key_value).filter(|kv| passes(request, kv)).collect();
    response.kvs.sort_by(|left, right| order(request, left, right));
    if let Ok(limit @ 1..) = usize::try_from(request.limit) {
        response.more |= response.kvs.len() > limit;
        response.kvs.truncate(limit);
    }
    if request.keys_only {
        response.kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    response
}
