//! KV.Txn, executed as one command. Large ranges, and ranges at a past revision, are read from history.

use d_engine::command::{KeySpan, KvCommand, KvCompare, KvOutcome, KvRange, KvTest, KvTxn};
use d_engine::key_value::{KvOp, KvOpResult, Relation};
use futures_util::future::BoxFuture;
use prost::Message as _;
use tonic::Code;

use super::order::query;
use super::selection::KEPT_BYTES;
use super::{Measured, RESPONSE_BYTES_MAX, Streamed, kv, range};
use crate::backend::convert::{ZERO, etcd_revision, key_value, span};
use crate::backend::{Call, Result, errors};
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{
    Compare, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

/// The total number of keys that a transaction's ranges visit in the state machine, where they delay all writes.
const APPLIED_KEYS_MAX: u32 = 10_000;
/// As the revision of a range: it is read from history, at the revision that it would have seen in the transaction.
const DEFERRED: i64 = i64::MIN;

pub(crate) async fn txn(call: &Call, mut request: TxnRequest) -> Result<Streamed<TxnResponse>> {
    let operations_max = call.backend.txn_ops_max();
    if has_spans(&request) {
        // An invalid transaction is rejected before anything is read.
        transaction(&request, operations_max, &mut Vec::new())?;
        Box::pin(defer_large_ranges(call, &mut request)).await?;
    }
    let mut past = Vec::new();
    let command = KvCommand::Txn(transaction(&request, operations_max, &mut past)?);
    // A revision that cannot be read must refuse the transaction before it has written.
    for read in past {
        let first_key = RangeRequest { limit: 1, keys_only: true, ..RangeRequest::default() };
        let RangeRequest { key, range_end, revision, .. } = read.clone();
        range::range(call, RangeRequest { key, range_end, revision, ..first_key }).await?;
    }
    let KvOutcome::Txn { revision, succeeded, results } = call.propose(command).await? else {
        return Err(errors::unexpected());
    };
    let mut responder =
        Responder { call, revision, writes: writes(&results), written: 0, ranges: 0, len: 0, lists: Vec::new() };
    let responses = responder.responses(request, succeeded, results).await?;
    Ok(Streamed {
        message: TxnResponse { header: call.header(revision), succeeded, responses },
        lists: responder.lists,
    })
}

/// Whether any operation reads more than a single key.
fn has_spans(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|operation| match &operation.request {
        Some(Request::RequestRange(read)) => !read.range_end.is_empty(),
        Some(Request::RequestTxn(inner)) => has_spans(inner),
        _ => false,
    })
}

/// Marks large ranges as [`DEFERRED`]. A range between two writes is not, because no revision has the state that it sees.
async fn defer_large_ranges(call: &Call, request: &mut TxnRequest) -> Result<()> {
    for branch in [&mut request.success, &mut request.failure] {
        let (mut operations, mut keys_left) = (Vec::new(), APPLIED_KEYS_MAX);
        flatten(branch, &mut operations);
        let is_write = |operation: &&mut Request| !matches!(operation, Request::RequestRange(_));
        let between_writes =
            operations.iter().position(is_write).unwrap_or(0)..operations.iter().rposition(is_write).unwrap_or(0);
        for (position, operation) in operations.into_iter().enumerate() {
            if let Request::RequestRange(read) = operation
                && read.revision <= 0
            {
                let is_deferred = !between_writes.contains(&position)
                    && range::is_too_large_for_write(call, span(&read.key, &read.range_end), &mut keys_left).await?;
                read.revision = if is_deferred { DEFERRED } else { 0 };
            }
        }
    }
    Ok(())
}

/// Lists the operations in order, including those in both branches of nested transactions.
fn flatten<'a>(operations: &'a mut [RequestOp], found: &mut Vec<&'a mut Request>) {
    for operation in operations.iter_mut().filter_map(|operation| operation.request.as_mut()) {
        match operation {
            Request::RequestTxn(inner) => {
                flatten(&mut inner.success, found);
                flatten(&mut inner.failure, found);
            }
            other => found.push(other),
        }
    }
}

/// Adds the ranges that name a revision to `past`. An inner transaction has the `room` for operations that the outer ones leave.
fn transaction<'a>(request: &'a TxnRequest, room: usize, past: &mut Vec<&'a RangeRequest>) -> Result<KvTxn> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let room = room.checked_sub(longest).ok_or(errors::TOO_MANY_OPERATIONS)?;
    let compares = request.compare.iter().map(compare).collect::<Result<_>>()?;
    let mut list = |list: &'a [RequestOp]| list.iter().map(|op| operation(op, room, past)).collect::<Result<_>>();
    Ok(KvTxn::new(compares, list(&request.success)?, list(&request.failure)?))
}

fn operation<'a>(operation: &'a RequestOp, room: usize, past: &mut Vec<&'a RangeRequest>) -> Result<KvOp> {
    Ok(match operation.request.as_ref().ok_or(errors::KEY_NOT_FOUND)? {
        Request::RequestPut(put) => KvOp::Put(kv::put_operation(put)?),
        Request::RequestDeleteRange(delete) => KvOp::Delete(kv::delete_operation(delete)?.may_overlap()),
        Request::RequestTxn(inner) => KvOp::Txn(transaction(inner, room, past)?),
        Request::RequestRange(read) => {
            range::check(read)?;
            past.extend((read.revision > 0).then_some(read));
            let is_from_history = read.revision > 0 || read.revision == DEFERRED && !read.range_end.is_empty();
            // An empty range reads nothing, and keeps the position among the results.
            KvOp::Range(if is_from_history { KvRange::new(KeySpan::new(ZERO, Some(ZERO))) } else { query(read) })
        }
    })
}

fn compare(compare: &Compare) -> Result<KvCompare> {
    if compare.key.is_empty() {
        return Err(errors::EMPTY_KEY.into());
    }
    let unknown = |_| {
        errors::own(
            Code::InvalidArgument,
            "invalid comparison: unknown value in the result or target \
        field",
        )
    };
    let relation = match CompareResult::try_from(compare.result).map_err(unknown)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Less => Relation::Less,
        CompareResult::Greater => Relation::Greater,
    };
    // As in etcd, a constant for another target counts as zero.
    use {CompareTarget as Target, TargetUnion as Constant};
    let test = match (Target::try_from(compare.target).map_err(unknown)?, compare.target_union.clone()) {
        (Target::Value, Some(Constant::Value(value))) => KvTest::Value(relation, value),
        (Target::Value, _) => KvTest::Value(relation, Default::default()),
        (Target::Version, Some(Constant::Version(version))) => number_test(KvTest::Version, relation, version),
        (Target::Create, Some(Constant::CreateRevision(revision))) => {
            revision_test(KvTest::CreateRevision, relation, revision)
        }
        (Target::Mod, Some(Constant::ModRevision(revision))) => revision_test(KvTest::ModRevision, relation, revision),
        (Target::Version | Target::Create | Target::Mod, _) => KvTest::Version(relation, 0),
        (Target::Lease, Some(Constant::Lease(id))) => KvTest::SignedLease(relation, id.cast_unsigned()),
        (Target::Lease, _) => KvTest::SignedLease(relation, 0),
    };
    Ok(match compare.range_end.is_empty() {
        true => KvCompare::new(compare.key.clone(), test),
        false => KvCompare::each(span(&compare.key, &compare.range_end), test),
    })
}

/// A missing key has revision 0 in both systems, an existing one is 1 higher in etcd. So no key has etcd's revision 1.
fn revision_test(test: fn(Relation, u64) -> KvTest, relation: Relation, revision: i64) -> KvTest {
    let number = match (revision, relation) {
        (1, Relation::Equal | Relation::NotEqual) => -1,
        (1, Relation::Less) | (..=0, _) => revision,
        _ => revision - 1,
    };
    number_test(test, relation, number)
}

/// The machine's numbers are never negative: against such a constant a test holds always or never.
fn number_test(test: fn(Relation, u64) -> KvTest, relation: Relation, number: i64) -> KvTest {
    match u64::try_from(number) {
        Ok(number) => test(relation, number),
        Err(_) => test(Relation::Less, if relation.holds(&0, &number) { u64::MAX } else { 0 }),
    }
}

/// How many operations have changed something.
fn writes(results: &[KvOpResult]) -> usize {
    let of = |result: &KvOpResult| match result {
        KvOpResult::Put { .. } | KvOpResult::Deleted { deleted: 1.., .. } => 1,
        KvOpResult::Txn { results, .. } => writes(results),
        _ => 0,
    };
    results.iter().map(of).sum()
}

/// Turns results into responses, in the order in which the operations ran.
struct Responder<'a> {
    call: &'a Call,
    /// After the transaction.
    revision: u64,
    /// Operations that have changed something: in all, and so far.
    writes: usize,
    written: usize,
    /// The number of ranges so far, the encoded length of those from history, and the ones that are read while they are sent.
    ranges: usize,
    len: usize,
    lists: Vec<(usize, Measured)>,
}

impl Responder<'_> {
    fn responses(
        &mut self,
        request: TxnRequest,
        succeeded: bool,
        results: Vec<KvOpResult>,
    ) -> BoxFuture<'_, Result<Vec<ResponseOp>>> {
        Box::pin(async move {
            let operations = if succeeded { request.success } else { request.failure };
            let mut responses = Vec::with_capacity(results.len());
            for (operation, result) in operations.into_iter().zip(results) {
                responses.push(ResponseOp { response: Some(self.response(operation, result).await?) });
            }
            Ok(responses)
        })
    }

    async fn response(&mut self, operation: RequestOp, result: KvOpResult) -> Result<Response> {
        Ok(match (operation.request, result) {
            (_, KvOpResult::Put { prev, .. }) => {
                self.written += 1;
                Response::ResponsePut(PutResponse { header: self.header(), prev_kv: prev.map(key_value) })
            }
            (_, KvOpResult::Deleted { deleted, prev }) => {
                self.written += usize::from(deleted > 0);
                Response::ResponseDeleteRange(kv::delete_response(self.header(), deleted, prev))
            }
            (Some(Request::RequestTxn(inner)), KvOpResult::Txn { succeeded, results }) => {
                let responses = self.responses(inner, succeeded, results).await?;
                Response::ResponseTxn(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
            }
            (Some(Request::RequestRange(read)), result) => {
                Response::ResponseRange(RangeResponse { header: self.header(), ..self.range(read, result).await? })
            }
            _ => return Err(errors::unexpected()),
        })
    }

    async fn range(&mut self, request: RangeRequest, result: KvOpResult) -> Result<RangeResponse> {
        let position = self.ranges;
        self.ranges += 1;
        let revision = match result {
            _ if request.revision > 0 => request.revision,
            KvOpResult::Count { count } => return Ok(range::response(&request, Vec::new(), count)),
            KvOpResult::Counted { records, more, count } if range::is_complete(&request, &records, more) => {
                return Ok(range::response(&request, records, count));
            }
            _ if self.written == 0 || self.written == self.writes => self.present(),
            _ => {
                let why = "the transaction was applied, but its response cannot be returned because the data read \
                           between two of its writes exceeds 4 MiB";
                return Err(errors::own(Code::Internal, why));
            }
        };
        let (kept_max, has_written) = (KEPT_BYTES.saturating_sub(self.len), self.writes > 0);
        let read = range::read_after_write(self.call, RangeRequest { revision, ..request }, kept_max, has_written);
        let (response, list) = Box::pin(read).await?;
        self.len += response.encoded_len() + list.as_ref().map_or(0, |list| list.len);
        self.lists.extend(list.map(|list| (position, list)));
        if self.len > RESPONSE_BYTES_MAX {
            let status = errors::response_too_large();
            return Err(if has_written { errors::after_write(status) } else { status });
        }
        Ok(response)
    }

    /// The revision that the present operation sees.
    fn present(&self) -> i64 {
        etcd_revision(self.revision) - i64::from(self.writes > 0 && self.written == 0)
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.present(), ..ResponseHeader::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_of_revisions_hold_exactly_where_they_do_in_etcd() {
        for relation in [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater] {
            for constant in (-2..6).chain([i64::MIN, i64::MAX]) {
                let KvTest::ModRevision(ours, number) = revision_test(KvTest::ModRevision, relation, constant) else {
                    panic!()
                };
                for (stored, in_etcd) in [(0, 0), (1, 2), (2, 3), (3, 4)] {
                    assert_eq!(
                        ours.holds(&stored, &number),
                        relation.holds(&in_etcd, &constant),
                        "{in_etcd} {relation:?} {constant}"
                    );
                }
            }
        }
    }
}
