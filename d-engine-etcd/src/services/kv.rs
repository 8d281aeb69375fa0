//! KV.Put, KV.DeleteRange and KV.Compact.

use d_engine::ReadMode;
use d_engine::command::{KvCommand, KvDelete, KvOutcome, KvPut, KvRecord, LeaseChoice};
use d_engine::key_value::KvOpResult;

use super::{Streamed, range};
use crate::backend::convert::{etcd_revision, key_value, machine_revision, span};
use crate::backend::{Call, Result, errors};
use crate::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, ResponseHeader,
};

pub(crate) async fn put(call: &Call, request: PutRequest) -> Result<PutResponse> {
    let command = match put_operation(&request)? {
        // The machine applies the short form without decoding it.
        KvPut { key, value: Some(value), lease: LeaseChoice::None, prev: false, .. } => KvCommand::Put { key, value },
        put => KvCommand::PutWith(put),
    };
    let (revision, prev) = match call.propose(command).await? {
        KvOutcome::Put { revision } => (revision, None),
        KvOutcome::Done { revision, result: KvOpResult::Put { prev, .. } } => (revision, prev),
        _ => return Err(errors::unexpected()),
    };
    Ok(PutResponse { header: call.header(revision), prev_kv: prev.map(key_value) })
}

pub(super) fn put_operation(request: &PutRequest) -> Result<KvPut> {
    let key = request.key.clone();
    let mut put = match request.ignore_value {
        _ if key.is_empty() => return Err(errors::EMPTY_KEY.into()),
        false => KvPut::new(key, request.value.clone()),
        true if request.value.is_empty() => KvPut::keep_value(key),
        true => return Err(errors::VALUE_PROVIDED.into()),
    };
    put.lease = match (request.ignore_lease, request.lease) {
        (false, 0) => LeaseChoice::None,
        (false, id) => LeaseChoice::Attach(id.cast_unsigned()),
        (true, 0) => LeaseChoice::Keep,
        (true, _) => return Err(errors::LEASE_PROVIDED.into()),
    };
    put.prev = request.prev_kv;
    Ok(put)
}

/// Many previous records would not fit in the result of the command, so they are read from history.
pub(crate) async fn delete_range(call: &Call, request: DeleteRangeRequest) -> Result<Streamed<DeleteRangeResponse>> {
    let (mut delete, mut keys_left) = (delete_operation(&request)?, u32::MAX);
    let uses_history =
        delete.prev && Box::pin(range::is_too_large_for_write(call, delete.span.clone(), &mut keys_left)).await?;
    delete.prev &= !uses_history;
    let KvOutcome::Done { revision, result: KvOpResult::Deleted { deleted, prev } } =
        call.propose(KvCommand::DeleteRange(delete)).await?
    else {
        return Err(errors::unexpected());
    };
    let response = delete_response(call.header(revision), deleted, prev);
    if !uses_history || deleted == 0 {
        return Ok(Streamed::new(response, None));
    }
    let DeleteRangeRequest { key, range_end, .. } = request;
    let before = RangeRequest { key, range_end, revision: etcd_revision(revision) - 1, ..RangeRequest::default() };
    let (_, records) = Box::pin(range::read_after_write(call, before, 0, true)).await?;
    Ok(Streamed::new(response, records))
}

pub(super) fn delete_operation(request: &DeleteRangeRequest) -> Result<KvDelete> {
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY.into());
    }
    Ok(KvDelete::new(span(&request.key, &request.range_end), request.prev_kv))
}

pub(super) fn delete_response(
    header: Option<ResponseHeader>,
    deleted: u64,
    prev: Vec<KvRecord>,
) -> DeleteRangeResponse {
    DeleteRangeResponse { header, deleted: deleted.cast_signed(), prev_kvs: prev.into_iter().map(key_value).collect() }
}

pub(crate) async fn compact(call: &Call, request: CompactionRequest) -> Result<CompactionResponse> {
    let Some(revision @ 1..) = machine_revision(request.revision) else {
        // Nothing precedes the empty store.
        call.check_admin().await?;
        let revisions = call.revisions(ReadMode::Linearizable).await?;
        if request.revision < 0 || revisions.first > 0 {
            return Err(errors::COMPACTED.into());
        }
        return Ok(CompactionResponse { header: call.header(revisions.current) });
    };
    match call.propose(KvCommand::Compact { revision }).await? {
        KvOutcome::HistoryKept { revision, .. } => Ok(CompactionResponse { header: call.header(revision) }),
        _ => Err(errors::unexpected()),
    }
}
