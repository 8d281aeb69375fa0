//! The queue of a lock or an election: a key `NAME/LEASE` for each claimant, and the oldest key wins.
//!
//! etcd's client libraries use the same keys, so their locks and those of the services exclude each other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine::command::{
    KeySpan, KvCommand, KvCompare, KvDelete, KvOutcome, KvPut, KvTest, KvTxn, KvWatch, LeaseChoice,
};
use d_engine::key_value::{KvOp, KvOpResult, Relation};
use d_engine_net::admission::{Forward, Write};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::cursor::Cursor;
use super::{lease, range};
use crate::backend::convert::{etcd_revision, machine_revision, range_end};
use crate::backend::{Backend, Call, Result, errors};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{LeaseGrantRequest, RangeRequest, ResponseHeader};
use crate::proto::mvccpb::KeyValue;
use crate::proto::v3electionpb::LeaderKey;

/// Of the lease that a claimant without one gets.
const TTL_SECONDS: i64 = 60;
/// How long, and how often, the removal of a key is tried. After that the key ends with its lease.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
const LEAVE_AGAIN: Duration = Duration::from_millis(200);

/// Joins the queue and waits to be first. A call that is cancelled or fails leaves the queue.
pub(super) async fn acquire(
    call: &Call,
    name: Bytes,
    mut lease: i64,
    value: Bytes,
) -> Result<(Option<ResponseHeader>, LeaderKey)> {
    if lease == 0 {
        lease = lease::grant(call, LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 }).await?.id;
    }
    // As Go formats it, where Rust would print the two's complement.
    let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
    let key = Bytes::from([&name, suffix.as_bytes()].concat());
    let put = KvPut::new(key.clone(), value).lease(LeaseChoice::Attach(lease.cast_unsigned())).prev();
    let (joined, done) = oneshot::channel();
    let own = call.clone();
    // A put is not cancelled with its call, so neither is what removes its key again.
    call.spawn(async move { drop(joined.send(join(&own, put).await)) });
    let (mut waiting, rev) = done.await.map_err(|_| errors::STOPPED)??;
    let up_to_own = RangeRequest {
        max_create_revision: rev,
        sort_order: SortOrder::Descend.into(),
        limit: 2,
        keys_only: true,
        ..oldest(&name)
    };
    loop {
        let found = range::range(call, up_to_own.clone()).await?;
        match &found.kvs[..] {
            [own] if own.key == key => {
                waiting.leaves_if.clear();
                return Ok((found.header, LeaderKey { name, key, rev, lease }));
            }
            [own, before] if own.key == key => {
                waiting.stands_behind(before);
                watch_after(call, KeySpan::key(before.key.clone()), found.header).await?.next().await?;
            }
            _ => return Err(Status::unknown("mutex: session is expired")),
        }
    }
}

/// Puts the key; gives the revision at which it was created.
async fn join(call: &Call, put: KvPut) -> Result<(Waiting, i64)> {
    let key = put.key.clone();
    let KvOutcome::Done { revision, result: KvOpResult::Put { prev, .. } } =
        call.propose(KvCommand::PutWith(put)).await?
    else {
        return Err(errors::unexpected());
    };
    let unchanged = KvCompare::new(key, KvTest::ModRevision(Relation::Equal, revision));
    let leaves_if = if prev.is_none() { vec![unchanged.clone()] } else { Vec::new() };
    let waiting = Waiting { backend: Arc::clone(&call.backend), unchanged, is_shared: prev.is_some(), leaves_if };
    Ok((waiting, etcd_revision(prev.map_or(revision, |prev| prev.create_revision))))
}

pub(super) fn queue(name: &[u8]) -> KeySpan {
    KeySpan::prefix([name, b"/"].concat())
}

/// Reads the key that is first in the queue.
pub(super) fn oldest(name: &[u8]) -> RangeRequest {
    let span = queue(name);
    RangeRequest {
        range_end: range_end(&span),
        key: span.start,
        sort_target: SortTarget::Create.into(),
        limit: 1,
        ..RangeRequest::default()
    }
}

/// Watches what changes after a response.
pub(super) async fn watch_after(call: &Call, span: KeySpan, header: Option<ResponseHeader>) -> Result<Cursor> {
    let mut watch = KvWatch::new(span);
    watch.from_revision = header.and_then(|header| machine_revision(header.revision)).unwrap_or(0) + 1;
    Cursor::open(call, watch).await
}

/// Removes the key of a call that gives up.
struct Waiting {
    backend: Arc<Backend>,
    /// That the key is as this call has put it. A later call with the same lease puts it again, and so keeps it.
    unchanged: KvCompare,
    /// An earlier call made the key, and may hold the lock by it.
    is_shared: bool,
    /// Empty: the key stays.
    leaves_if: Vec<KvCompare>,
}

impl Waiting {
    /// While `before` exists, no call holds the lock by a shared key.
    fn stands_behind(&mut self, before: &KeyValue) {
        if let Some(created) = machine_revision(before.create_revision).filter(|_| self.is_shared) {
            let exists = KvCompare::new(before.key.clone(), KvTest::CreateRevision(Relation::Equal, created));
            self.leaves_if = vec![self.unchanged.clone(), exists];
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if self.leaves_if.is_empty() {
            return;
        }
        let delete = KvOp::Delete(KvDelete::new(self.unchanged.span(), false));
        let command = KvCommand::Txn(KvTxn::new(std::mem::take(&mut self.leaves_if), vec![delete], Vec::new()));
        let own = Arc::clone(&self.backend.own);
        let leave = async move {
            let write = own.admit(Write::Request(command.into()), usize::MAX).await?;
            let deadline = Instant::now() + LEAVE_TIMEOUT;
            loop {
                match own.submit(write.clone(), Forward::ToLeader).await {
                    Err(_) if Instant::now() < deadline => sleep(LEAVE_AGAIN).await,
                    left => return left,
                }
            }
        };
        self.backend.spawn(async move {
            if let Err(error) = leave.await {
                tracing::warn!(%error, "cannot remove a cancelled lock request; it delays others until its lease expires");
            }
        });
    }
}
