//! Reads a running etcd, page by page at one revision, into a temporary snapshot.
//!
//! It does not call `Maintenance.Snapshot`, which needs the root role and sends the history and free pages as well.

use std::collections::BTreeSet;

use bytes::Bytes;
use d_engine::command::KeySpan;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use tonic::{Code, Response};

use super::connection::Connection;
use super::{ImportError, Source, blocking};
use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use crate::proto::etcdserverpb::{
    AuthStatusRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, RangeResponse,
};
use crate::snapshot_file::{Reader, Writer};

/// etcd limits a page only by keys, so their number adapts until a page has about this many bytes.
const PAGE_LEN_TARGET: usize = 8 << 20;
const PAGE_KEYS_FIRST: i64 = 32;
/// Large, because etcd counts all remaining keys for every page.
const PAGE_KEYS_MAX: i64 = 4096;
/// A longer page is requested again with fewer keys.
const RESPONSE_LEN_MAX: usize = 64 << 20;
const LEASES_IN_FLIGHT_MAX: usize = 64;
/// As a start, the first key; as an end, no end.
const UNBOUNDED: Bytes = Bytes::from_static(b"\0");

/// Reads the keys that begin with `prefix` and their leases; with an empty prefix, all keys and leases. etcd is not changed.
///
/// They are stored in a nameless file in the system's temporary directory. `progress` gets the keys read so far, and their total.
///
/// # Errors
/// etcd does not answer, refuses the user, or compacts the revision meanwhile; the temporary directory is full.
pub async fn download(source: &Source, prefix: Bytes, progress: impl Fn(u64, u64)) -> Result<Reader, ImportError> {
    let etcd = Connection::new(source)?;
    let mut writer =
        blocking(|| tempfile::tempfile().and_then(Writer::new).map_err(ImportError::TemporaryFile)).await?;
    let mut pages = Pages::new(prefix.clone());
    let mut lease_ids = BTreeSet::new();
    loop {
        let RangeResponse { kvs, more, .. } = pages.next(&etcd).await?;
        lease_ids.extend(kvs.iter().map(|key| key.lease).filter(|id| *id != 0));
        let write = move || kvs.iter().try_for_each(|key| writer.key(key)).map(|()| writer);
        writer = blocking(|| write().map_err(ImportError::TemporaryFile)).await?;
        progress(pages.keys_read, pages.keys_total);
        if !more {
            break;
        }
    }
    if prefix.is_empty() {
        lease_ids.extend(all_leases(&etcd).await?);
    }
    let mut leases = stream::iter(lease_ids).map(|id| granted_ttl(&etcd, id)).buffer_unordered(LEASES_IN_FLIGHT_MAX);
    while let Some((id, ttl_seconds)) = leases.try_next().await? {
        writer.lease(id, ttl_seconds);
    }
    if etcd.is_logged_in() || has_authentication(&etcd).await? {
        writer.protect();
    }
    let revision = pages.request.revision;
    blocking(move || Ok(Reader::open(writer.finish(revision).map_err(ImportError::TemporaryFile)?)?)).await
}

/// A cursor over a range. The first page fixes the revision.
struct Pages {
    request: RangeRequest,
    cluster_id: u64,
    keys_read: u64,
    keys_total: u64,
}

impl Pages {
    fn new(prefix: Bytes) -> Self {
        let KeySpan { start, end } = KeySpan::prefix(prefix);
        let (key, range_end) = (if start.is_empty() { UNBOUNDED } else { start }, end.unwrap_or(UNBOUNDED));
        let request = RangeRequest { key, range_end, limit: PAGE_KEYS_FIRST, ..RangeRequest::default() };
        Self { request, cluster_id: 0, keys_read: 0, keys_total: 0 }
    }

    async fn next(&mut self, etcd: &Connection<'_>) -> Result<RangeResponse, ImportError> {
        let page = self.fetch(etcd).await?;
        let header = page.header.unwrap_or_default();
        if self.keys_read == 0 {
            (self.request.revision, self.cluster_id) = (header.revision, header.cluster_id);
            self.keys_total = page.count.unsigned_abs();
        }
        if header.cluster_id != self.cluster_id {
            return Err(ImportError::Inconsistent("the endpoints belong to different clusters".to_owned()));
        }
        self.keys_read += page.kvs.len() as u64;
        match page.kvs.last() {
            Some(last) if page.more && last.key >= self.request.key => {
                self.request.key = [&last.key[..], b"\0"].concat().into();
                let fitting = PAGE_LEN_TARGET / page.encoded_len().div_ceil(page.kvs.len());
                self.request.limit = (fitting as i64).clamp(1, PAGE_KEYS_MAX.min(2 * self.request.limit));
            }
            _ if !page.more && self.keys_read >= self.keys_total => {}
            _ => {
                let why = format!("etcd reported {} keys but sent {}", self.keys_total, self.keys_read);
                return Err(ImportError::Inconsistent(why));
            }
        }
        Ok(page)
    }

    async fn fetch(&mut self, etcd: &Connection<'_>) -> Result<RangeResponse, ImportError> {
        loop {
            let page = etcd.call(self.request.clone(), |channel, request| async {
                KvClient::new(channel).max_decoding_message_size(RESPONSE_LEN_MAX).range(request).await
            });
            let status = match page.await {
                Err(ImportError::Refused(status)) => status,
                page => return page,
            };
            if status.message().ends_with("has been compacted") {
                return Err(ImportError::Compacted(self.request.revision));
            }
            // tonic reports a message that is too long by the first code, Go's gRPC by the second.
            if !matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted) || self.request.limit == 1 {
                return Err(ImportError::Refused(status));
            }
            self.request.limit = (self.request.limit / 8).max(1);
        }
    }
}

async fn all_leases(etcd: &Connection<'_>) -> Result<Vec<i64>, ImportError> {
    let listed = etcd.call(LeaseLeasesRequest {}, |channel, request| async {
        LeaseClient::new(channel).max_decoding_message_size(RESPONSE_LEN_MAX).lease_leases(request).await
    });
    Ok(listed.await?.leases.iter().map(|lease| lease.id).collect())
}

/// Asks etcd, because a client certificate can take the place of a login. etcd 3.4 does not know the request.
async fn has_authentication(etcd: &Connection<'_>) -> Result<bool, ImportError> {
    let is_enabled = etcd.call(AuthStatusRequest {}, |channel, request| async {
        match AuthClient::new(channel).auth_status(request).await {
            Err(status) if status.code() == Code::PermissionDenied => Ok(Response::new(true)),
            Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(false)),
            response => Ok(response?.map(|status| status.enabled)),
        }
    });
    is_enabled.await
}

/// The id, and the seconds that the lease was granted for; 0 if it has ended. Leases cannot be read at a revision.
async fn granted_ttl(etcd: &Connection<'_>, id: i64) -> Result<(i64, i64), ImportError> {
    let lease = etcd.call(LeaseTimeToLiveRequest { id, keys: false }, |channel, request| async {
        LeaseClient::new(channel).lease_time_to_live(request).await
    });
    Ok((id, lease.await?.granted_ttl))
}
