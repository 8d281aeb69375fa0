//! The Lock and Election services.

use std::collections::VecDeque;

use bytes::Bytes;
use d_engine::command::KeySpan;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use super::claim::{acquire, oldest, queue, watch_after};
use super::cursor::Cursor;
use super::{kv, range, txn};
use crate::backend::{Call, Messages, Result};
use crate::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use crate::proto::mvccpb::Event;
use crate::proto::mvccpb::event::EventType;
use crate::proto::v3electionpb as pb;
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

pub(crate) async fn lock(call: &Call, request: LockRequest) -> Result<LockResponse> {
    let (header, claim) = acquire(call, request.name, request.lease, Bytes::new()).await?;
    Ok(LockResponse { header, key: claim.key })
}

pub(crate) async fn unlock(call: &Call, request: UnlockRequest) -> Result<UnlockResponse> {
    Ok(UnlockResponse {
        header: kv::delete_range(call, DeleteRangeRequest { key: request.key, ..Default::default() })
            .await?
            .message
            .header,
    })
}

pub(crate) async fn campaign(call: &Call, request: pb::CampaignRequest) -> Result<pb::CampaignResponse> {
    let (header, leader) = acquire(call, request.name, request.lease, request.value).await?;
    Ok(pb::CampaignResponse { header, leader: Some(leader) })
}

pub(crate) async fn proclaim(call: &Call, request: pb::ProclaimRequest) -> Result<pb::ProclaimResponse> {
    let put = |key, lease| Request::RequestPut(PutRequest { key, lease, value: request.value, ..Default::default() });
    match while_leader(call, request.leader, put).await? {
        TxnResponse { header, succeeded: true, .. } => Ok(pb::ProclaimResponse { header }),
        _ => Err(Status::unknown("election: not leader")),
    }
}

pub(crate) async fn resign(call: &Call, request: pb::ResignRequest) -> Result<pb::ResignResponse> {
    let delete = |key, _| Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() });
    Ok(pb::ResignResponse { header: while_leader(call, request.leader, delete).await?.header })
}

/// Runs an operation on the leader's key and lease, unless the key was removed since its campaign.
async fn while_leader(
    call: &Call,
    leader: Option<pb::LeaderKey>,
    operation: impl FnOnce(Bytes, i64) -> Request,
) -> Result<TxnResponse> {
    let pb::LeaderKey { key, rev, lease, .. } =
        leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    let created = Compare {
        key: key.clone(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(rev)),
        ..Default::default()
    };
    let success = vec![RequestOp { request: Some(operation(key, lease)) }];
    Ok(txn::txn(call, TxnRequest { compare: vec![created], success, failure: Vec::new() }).await?.message)
}

pub(crate) async fn leader(call: &Call, request: pb::LeaderRequest) -> Result<pb::LeaderResponse> {
    let mut found = range::range(call, oldest(&request.name)).await?;
    let kv = found.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(pb::LeaderResponse { header: found.header, kv: Some(kv) })
}

pub(crate) fn observe(call: Call, mut requests: Messages<pb::LeaderRequest>) -> Messages<pb::LeaderResponse> {
    let responses = async move {
        let name = requests.try_next().await?.unwrap_or_default().name;
        let observer = Observer { call, name, leader: None, events: VecDeque::new() };
        Ok::<_, Status>(stream::try_unfold(observer, async |mut observer| Ok(Some((observer.next().await?, observer)))))
    };
    stream::once(responses).try_flatten().boxed()
}

/// Reports each leader, and each value that it proclaims.
struct Observer {
    call: Call,
    name: Bytes,
    /// Watches the key of the leader that was reported last.
    leader: Option<Cursor>,
    events: VecDeque<Event>,
}

impl Observer {
    async fn next(&mut self) -> Result<pb::LeaderResponse> {
        if let Some(cursor) = self.leader.as_mut().filter(|_| self.events.is_empty()) {
            self.events = cursor.next().await?.unwrap_or_default().into();
        }
        if let Some(put) = self.events.pop_front().filter(|event| event.r#type() == EventType::Put) {
            return Ok(response(&self.call, put));
        }
        self.events.clear();
        loop {
            let mut found = range::range(&self.call, oldest(&self.name)).await?;
            let mut leader = pb::LeaderResponse { header: found.header, kv: found.kvs.pop() };
            if leader.kv.is_none() {
                // The first change of an empty queue is the put of its leader.
                let events = watch_after(&self.call, queue(&self.name), found.header).await?.next().await?;
                leader = events.into_iter().flatten().next().map_or(leader, |put| response(&self.call, put));
            }
            if let Some(kv) = &leader.kv {
                self.leader = Some(watch_after(&self.call, KeySpan::key(kv.key.clone()), leader.header).await?);
                return Ok(leader);
            }
        }
    }
}

fn response(call: &Call, put: Event) -> pb::LeaderResponse {
    let header =
        call.header(0).zip(put.kv.as_ref()).map(|(header, kv)| ResponseHeader { revision: kv.mod_revision, ..header });
    pb::LeaderResponse { header, kv: put.kv }
}
