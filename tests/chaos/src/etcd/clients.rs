//! Writers, listers and the compactor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use d_engine_etcd::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::request_op::Request;
use d_engine_etcd::proto::etcdserverpb::response_op::Response;
use d_engine_etcd::proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::observed::{List, Outcome, Write, mod_revision};
use super::round::{Round, range_end};
use super::{BUSY, PAGE_LEN, QUIET};
use crate::faults::POLL_INTERVAL;

/// About three quarters of them exist at any time, which makes six pages.
const BUSY_KEYS: u32 = 400;
const QUIET_KEYS: u32 = 10;
/// Writes of a writer to one key, before it takes another.
const WRITES_PER_KEY: usize = 4;
/// Bounds the rate of writes, and with it the memory of a round on a fast machine.
const WRITE_PAUSE: Duration = Duration::from_millis(2);
const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);

/// Creates, updates and deletes keys. After a conflict it goes on from the record that the transaction has read.
pub(super) async fn keep_writing(round: Arc<Round>, node: Channel) {
    while !round.is_stopped() {
        let (prefix, keys) = if fastrand::u8(..200) == 0 { (QUIET, QUIET_KEYS) } else { (BUSY, BUSY_KEYS) };
        let key = Bytes::from(format!("{prefix}{}", fastrand::u32(..keys)));
        let mut guard = 0;
        for _ in 0..WRITES_PER_KEY {
            let deletes = guard != 0 && fastrand::u8(..3) == 0;
            let value = (!deletes).then(|| format!("{:016x}", fastrand::u64(..)).repeat(fastrand::usize(1..8)).into());
            let write = Write { key: key.clone(), guard, value };
            let outcome = send(&round, node.clone(), &write).await;
            guard = match &outcome {
                Outcome::Applied { .. } if deletes => 0,
                Outcome::Applied { revision } => *revision,
                Outcome::Conflict { found, .. } => mod_revision(found.as_ref()),
                Outcome::Unknown => guard,
            };
            let pause = if matches!(outcome, Outcome::Unknown) { POLL_INTERVAL } else { WRITE_PAUSE };
            round.observed().writes.push((write, outcome));
            sleep(pause).await;
        }
    }
}

async fn send(round: &Round, node: Channel, write: &Write) -> Outcome {
    let revision_min = round.acknowledged.load(Ordering::SeqCst);
    let answer = match KvClient::new(node).txn(transaction(write)).await {
        Ok(answer) => answer.into_inner(),
        Err(status) => {
            round.check_error("a transaction", &status);
            return Outcome::Unknown;
        }
    };
    let revision = round.acknowledge(answer.header.as_ref());
    if revision < revision_min + i64::from(answer.succeeded) {
        let stale = format!("{write:?} began after revision {revision_min} and was answered at {revision}");
        round.observed().violations.push(stale);
    }
    if answer.succeeded {
        return Outcome::Applied { revision };
    }
    let found = answer.responses.into_iter().find_map(|result| match result.response {
        Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
        _ => None,
    });
    Outcome::Conflict { revision, found }
}

fn transaction(write: &Write) -> TxnRequest {
    let key = || write.key.clone();
    let unchanged = Compare {
        key: key(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(write.guard)),
        ..Compare::default()
    };
    let change = match write.value.clone() {
        Some(value) => Request::RequestPut(PutRequest { key: key(), value, ..PutRequest::default() }),
        None => Request::RequestDeleteRange(DeleteRangeRequest { key: key(), ..DeleteRangeRequest::default() }),
    };
    let read = Request::RequestRange(RangeRequest { key: key(), ..RangeRequest::default() });
    let only = |request| vec![RequestOp { request: Some(request) }];
    TxnRequest { compare: vec![unchanged], success: only(change), failure: only(read) }
}

pub(super) async fn keep_listing(round: Arc<Round>, prefix: &'static str, pause_max: Duration) {
    loop {
        tokio::select! {
            _ = list(&round, prefix, pause_max) => sleep(POLL_INTERVAL).await,
            () = round.stopped() => return,
        }
    }
}

/// Lists a prefix at the revision of the first page, each page from any node. Returns that revision; `None` if a page was refused.
pub(super) async fn list(round: &Round, prefix: &'static str, pause_max: Duration) -> Option<i64> {
    let revision_min = round.acknowledged.load(Ordering::SeqCst);
    let mut request = RangeRequest {
        key: prefix.into(),
        range_end: range_end(prefix),
        limit: PAGE_LEN as i64,
        ..RangeRequest::default()
    };
    let mut pages = Vec::new();
    loop {
        let page = match KvClient::new(round.any_node()).range(request.clone()).await {
            Ok(page) => page.into_inner(),
            Err(status)
                if is_compacted(&status) && (1..round.compacted.load(Ordering::SeqCst)).contains(&request.revision) =>
            {
                round.observed().lists_compacted += 1;
                return None;
            }
            Err(status) => {
                if !round.check_error(&format!("a page at revision {}", request.revision), &status) {
                    return None;
                }
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        if pages.is_empty() {
            request.revision = round.acknowledge(page.header.as_ref());
        }
        let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], b"\0"].concat());
        pages.push(page);
        let Some(next) = next else { break };
        request.key = next.into();
        round.pause(pause_max).await;
    }
    round.observed().lists.push(List { prefix, revision_min, revision: request.revision, pages });
    Some(request.revision)
}

/// Compacts to the revision of one interval ago. It takes that from the foremost watch: an event that no watch could receive would
/// leave the checker without the state after it.
pub(super) async fn keep_compacting(round: Arc<Round>) {
    // An earlier round may have compacted up to here.
    let mut asked = round.watched.load(Ordering::SeqCst);
    loop {
        let revision = round.watched.load(Ordering::SeqCst);
        if timeout(COMPACTION_INTERVAL, round.stopped()).await.is_ok() {
            return;
        }
        if std::mem::replace(&mut asked, revision) == revision {
            continue;
        }
        round.compacted.store(revision, Ordering::SeqCst);
        match KvClient::new(round.any_node()).compact(CompactionRequest { revision, physical: false }).await {
            Ok(_) => round.observed().compactions += 1,
            Err(status) => _ = round.check_error(&format!("the compaction to revision {revision}"), &status),
        }
    }
}

/// Clients of etcd recognise this error by its text.
fn is_compacted(status: &Status) -> bool {
    status.code() == Code::OutOfRange && status.message() == "etcdserver: mvcc: required revision has been compacted"
}
