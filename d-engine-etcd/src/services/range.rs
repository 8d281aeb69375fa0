//! KV.Range: the machine reads in the order of keys; other orders and the filters are applied here.

use std::cmp::Ordering;

use d_engine::command::{KvRange, MAX_KEY_LEN};
use d_engine::{KvAnswer, KvQuery, KvRecord, ReadMode};

use crate::backend::convert::{key_value, machine_revision, span};
use crate::backend::{Call, Result, blocking, errors};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::proto::mvccpb::KeyValue;

/// More records are sorted and filtered on another thread: the other calls of a connection share this task.
const FEW_RECORDS: usize = 1_000;

pub(crate) async fn range(call: &Call, request: RangeRequest) -> Result<RangeResponse> {
    check(&request)?;
    let mode = if request.serializable { ReadMode::Local } else { ReadMode::Linearizable };
    let answer = match machine_revision(request.revision) {
        None if request.range_end.is_empty() && request.key.len() <= MAX_KEY_LEN => {
            call.ask(KvQuery::Get { key: request.key.clone() }, mode).await?
        }
        // The empty store, which the machine cannot name: there 0 is the present.
        Some(0) => {
            Box::pin(call.check(&KvQuery::Range(query(&request)).needs())).await?;
            let revisions = Box::pin(call.revisions(mode)).await?;
            if revisions.first > 0 {
                return Err(errors::COMPACTED.into());
            }
            KvAnswer::Count { count: 0, revision: revisions.current }
        }
        revision => {
            let mut query = query(&request);
            query.revision = revision.unwrap_or(0);
            // Boxed, or the future of every get would carry the room for it.
            Box::pin(call.scan(query, mode)).await?
        }
    };
    let (count, records, revision) = match answer {
        KvAnswer::Get { record, revision } => (u64::from(record.is_some()), Vec::from_iter(record), revision),
        KvAnswer::Counted { records, count, revision, .. } => (count, records, revision),
        KvAnswer::Count { count, revision } => (count, Vec::new(), revision),
        _ => return Err(errors::unexpected()),
    };
    let response = if records.len() <= FEW_RECORDS {
        response(&request, records, count)
    } else {
        Box::pin(blocking(&call.scans, move || response(&request, records, count))).await?
    };
    Ok(RangeResponse { header: call.header(revision), ..response })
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

/// What the machine reads for a request, at the present revision.
pub(super) fn query(request: &RangeRequest) -> KvRange {
    let mut query = KvRange::new(span(&request.key, &request.range_end));
    (query.whole, query.with_count, query.count_only) = (true, true, request.count_only);
    query.keys_only = request.keys_only && request.sort_target() != SortTarget::Value;
    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if request.sort_target() == SortTarget::Key && filters == [0; 4] {
        query.limit = u32::try_from(request.limit).unwrap_or(0);
        query.reverse = request.sort_order() == SortOrder::Descend;
    }
    query
}

/// The response without its header, from what [`query`] has read: filtered, then sorted, then cut.
pub(super) fn response(request: &RangeRequest, records: Vec<KvRecord>, count: u64) -> RangeResponse {
    let mut response = RangeResponse { count: count.cast_signed(), ..RangeResponse::default() };
    if request.count_only {
        return response;
    }
    let within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    let passes = |kv: &KeyValue| {
        within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && within(kv.create_revision, request.min_create_revision, request.max_create_revision)
    };
    response.more = (records.len() as u64) < count;
    response.kvs = records.into_iter().map(key_value).filter(passes).collect();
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

fn order(request: &RangeRequest, left: &KeyValue, right: &KeyValue) -> Ordering {
    let ascending = match request.sort_target() {
        SortTarget::Key => left.key.cmp(&right.key),
        SortTarget::Version => left.version.cmp(&right.version),
        SortTarget::Create => left.create_revision.cmp(&right.create_revision),
        SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
        SortTarget::Value => left.value.cmp(&right.value),
    };
    if request.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
}
