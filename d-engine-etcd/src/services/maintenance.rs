//! The Maintenance service.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use d_engine::command::{AccessNeed, KeySpan, KvAnswer, KvRange};
use d_engine::{Operation, ReadMode};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use tonic::{Code, Status};

use super::scratch::Scratch;
use super::{cluster, lease};
use crate::backend::convert::{etcd_revision, key_value, machine_revision};
use crate::backend::{Backend, CLUSTER_VERSION, Call, Messages, Result, VERSION, blocking, errors};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::mvccpb::KeyValue;
use crate::snapshot_file::{Contents, Writer};

/// Bytes of a snapshot in one response.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) async fn status(call: &Call, _: pb::StatusRequest) -> Result<pb::StatusResponse> {
    call.check_locally(&[]).await?;
    let space = space(call).await?;
    let header = call.local_header().await?;
    let status = call.caller.redact(call.node.report()).status;
    let no_leader = status.leader.is_none().then(|| Status::from(errors::NO_LEADER).message().to_owned());
    let alarm = member_without_space(call).map(|member| format!("memberID:{member} alarm:NOSPACE"));
    Ok(pb::StatusResponse {
        header,
        version: VERSION.to_owned(),
        db_size: space.used,
        db_size_in_use: space.used,
        leader: status.leader.unwrap_or(0),
        raft_index: status.commit,
        raft_term: status.term,
        raft_applied_index: status.applied,
        is_learner: cluster::find(&status.members, status.node).is_ok_and(cluster::is_learner),
        errors: no_leader.into_iter().chain(alarm).chain(status.failure).collect(),
        storage_version: CLUSTER_VERSION.to_owned(),
        db_size_quota: space.quota,
        downgrade_info: Some(pb::DowngradeInfo::default()),
    })
}

/// The size of the database, and the size at which writes fail with `NOSPACE`, in bytes.
pub(crate) struct Space {
    pub(crate) used: i64,
    pub(crate) quota: i64,
}

/// Measures memory if the node has a quota, and the data directory otherwise.
pub(crate) async fn space(backend: &Backend) -> Result<Space> {
    let node = backend.node.clone();
    let measure = move || match node.quota() {
        Some(quota) => (quota.data_bytes, quota.max_bytes),
        None => {
            let used = node.size_on_disk();
            let volume = d_engine_types::space::Volume::of(&node.config().node.data_dir);
            (used, volume.map_or(u64::MAX, |volume| used.saturating_add(volume.free)))
        }
    };
    let (used, quota) = blocking(&backend.sizes, measure).await?;
    // etcd's size is never 0, which its JSON would omit.
    Ok(Space { used: used.max(1).cast_signed(), quota: quota.try_into().unwrap_or(i64::MAX) })
}

/// The only alarm is `NOSPACE`, which ends with its cause.
pub(crate) async fn alarm(call: &Call, request: pb::AlarmRequest) -> Result<pb::AlarmResponse> {
    call.check_locally(if request.action() == AlarmAction::Get { &[] } else { &[AccessNeed::Admin] }).await?;
    let alarms = match (request.action(), member_without_space(call)) {
        (AlarmAction::Get, Some(member_id)) => {
            vec![pb::AlarmMember { member_id, alarm: pb::AlarmType::Nospace.into() }]
        }
        (AlarmAction::Get | AlarmAction::Deactivate, None) => Vec::new(),
        _ => {
            return Err(errors::own(
                Code::Unimplemented,
                "alarms cannot be raised or cleared manually; NOSPACE is cleared automatically when there is room \
                 on the disk and in the quota",
            ));
        }
    };
    Ok(pb::AlarmResponse { header: call.local_header().await?, alarms })
}

/// Returns this node if its disk is full, or else the member whose quota is exceeded.
fn member_without_space(call: &Call) -> Option<u64> {
    if call.node.report().failure_kind == Some(d_engine::cluster::FailureKind::DiskFull) {
        return Some(call.node.id());
    }
    call.node.quota().filter(|quota| quota.is_exceeded()).map(|quota| quota.node)
}

/// Every store gives space back by itself, so nothing is left to do.
pub(crate) async fn defragment(call: &Call, _: pb::DefragmentRequest) -> Result<pb::DefragmentResponse> {
    call.check_admin().await?;
    Ok(pb::DefragmentResponse::default())
}

pub(crate) async fn move_leader(call: &Call, request: pb::MoveLeaderRequest) -> Result<pb::MoveLeaderResponse> {
    call.check_admin().await?;
    if !call.node.is_leader() {
        return Err(errors::NOT_LEADER.into());
    }
    if cluster::find(&call.node.status().members, request.target_id).map_or(true, cluster::is_learner) {
        return Err(errors::BAD_TRANSFEREE.into());
    }
    cluster::operate(call, Operation::Transfer { to: request.target_id }).await?;
    Ok(pb::MoveLeaderResponse::default())
}

pub(crate) async fn hash(call: &Call, _: pb::HashRequest) -> Result<pb::HashResponse> {
    let pb::HashKvResponse { header, hash, .. } = hash_kv(call, pb::HashKvRequest::default()).await?;
    Ok(pb::HashResponse { header, hash })
}

/// CRC-32 of this node's records at a revision.
pub(crate) async fn hash_kv(call: &Call, request: pb::HashKvRequest) -> Result<pb::HashKvResponse> {
    call.check_admin().await?;
    call.maybe_catch_up().await;
    let revisions = call.revisions(ReadMode::Local).await?;
    let (mut pages, current) = Pages::begin(call, machine_revision(request.revision)).await?;
    let mut hasher = crc32fast::Hasher::new();
    // Or the hash of an empty store would be 0, which clients take for none.
    hasher.update(b"key");
    while let Some(page) = pages.next(call).await? {
        page.iter().for_each(|kv| hasher.update(&kv.encode_length_delimited_to_vec()));
    }
    let compact_revision = if revisions.first > 0 { etcd_revision(revisions.first) } else { -1 };
    let hash_revision = if request.revision > 0 { request.revision } else { etcd_revision(current) };
    Ok(pb::HashKvResponse { header: call.header(current), hash: hasher.finalize(), compact_revision, hash_revision })
}

/// Keys and leases in etcd's file format.
pub(crate) fn snapshot(call: Call, _: Messages<pb::SnapshotRequest>) -> Messages<pb::SnapshotResponse> {
    let chunks = async move {
        let (file, scratch, revision) = write_snapshot(&call).await?;
        let header = call.header(revision);
        let next = move |(call, mut file, scratch): (Call, Contents, Scratch)| async move {
            if file.remaining_bytes() == 0 {
                return Ok(None);
            }
            let (file, blob) = on_disk(&call, move || file.next_chunk(CHUNK_BYTES).map(|blob| (file, blob))).await?;
            let remaining_bytes = file.remaining_bytes();
            call.caller.continue_download().map_err(|error| call.status_of(error))?;
            Result::Ok(Some((
                pb::SnapshotResponse { header, remaining_bytes, blob, version: CLUSTER_VERSION.to_owned() },
                (call, file, scratch),
            )))
        };
        Ok::<_, Status>(stream::try_unfold((call, file, scratch), next))
    };
    stream::once(chunks).try_flatten().boxed()
}

/// Returns the snapshot, the guard of its file, and the revision.
async fn write_snapshot(call: &Call) -> Result<(Contents, Scratch, u64)> {
    call.revisions(ReadMode::Linearizable).await?;
    let audited = call.caller.check_download().await.map_err(|error| call.status_of(error))?;
    // The backup permission covers every key and lease, although it allows no other read.
    let call = &Call { caller: Arc::clone(&call.own), ..call.clone() };
    let (mut pages, revision) = Pages::begin(call, None).await?;
    let leases = lease::all(call).await?;
    let mut leases: BTreeMap<_, _> =
        leases.iter().map(|lease| (lease.id.cast_signed(), lease::seconds(lease.ttl_ms))).collect();
    let directory = call.node.config().node.data_dir.clone();
    let (file, scratch) = on_disk(call, move || Scratch::create(&directory)).await?;
    let mut writer = on_disk(call, move || Writer::new(file)).await?;
    while let Some(page) = pages.next(call).await? {
        for kv in page.iter().filter(|kv| kv.lease != 0) {
            // The lease has ended since the revision; its keys must not live for ever after a restore.
            leases.entry(kv.lease).or_insert(1);
        }
        writer = on_disk(call, move || page.iter().try_for_each(|kv| writer.key(kv)).map(|()| writer)).await?;
    }
    leases.into_iter().for_each(|(id, seconds)| writer.lease(id, seconds));
    if call.is_access_on() {
        writer.protect();
    }
    let file = on_disk(call, move || writer.into_contents(etcd_revision(revision))).await?;
    audited.finish(&Ok(()));
    Ok((file, scratch, revision))
}

async fn on_disk<T: Send + 'static>(call: &Call, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
    blocking(&call.scans, work).await?.map_err(failed)
}

fn failed(error: io::Error) -> Status {
    errors::own(Code::Internal, format!("failed to access the temporary snapshot file: {error}"))
}

/// All of this node's records at one revision. Each page holds the revision for the next one, even if it is compacted meanwhile.
struct Pages {
    first: Option<Vec<KeyValue>>,
    next: Option<KvRange>,
}

impl Pages {
    /// Reads the first page at `revision`, or at the current one, and returns the current revision. A revision that was looked up
    /// beforehand could be compacted before the first page holds it.
    async fn begin(call: &Call, revision: Option<u64>) -> Result<(Self, u64)> {
        let mut pages = Self { first: None, next: None };
        if revision == Some(0) {
            // The empty store.
            let revisions = call.revisions(ReadMode::Local).await?;
            return if revisions.first > 0 { Err(errors::COMPACTED.into()) } else { Ok((pages, revisions.current)) };
        }
        let mut range = KvRange::new(KeySpan::ALL);
        range.revision = revision.unwrap_or(0);
        let (first, current) = pages.read(call, range).await?;
        pages.first = Some(first);
        Ok((pages, current))
    }

    async fn next(&mut self, call: &Call) -> Result<Option<Vec<KeyValue>>> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let Some(range) = self.next.take() else { return Ok(None) };
        Ok(Some(self.read(call, range).await?.0))
    }

    async fn read(&mut self, call: &Call, mut range: KvRange) -> Result<(Vec<KeyValue>, u64)> {
        let KvAnswer::Range { records, more, revision } = call.scan(range.clone(), ReadMode::Local).await? else {
            return Err(errors::unexpected());
        };
        if range.revision == 0 {
            range.revision = revision;
        }
        range.after = records.last().map(|record| record.key.clone());
        self.next = more.then_some(range);
        Ok((records.into_iter().map(key_value).collect(), revision))
    }
}
