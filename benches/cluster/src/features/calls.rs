//! The requests of each workload, through the etcd API.

use bytes::Bytes;
use clap::ValueEnum;
use cluster_bench::key_of;
use d_engine_etcd::proto::authpb::{Permission, permission};
use d_engine_etcd::proto::etcdserverpb::auth_client::AuthClient;
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::lease_client::LeaseClient;
use d_engine_etcd::proto::etcdserverpb::watch_client::WatchClient;
use d_engine_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use d_engine_etcd::proto::etcdserverpb::{self as pb, PutRequest, RangeRequest};
use d_engine_etcd::proto::v3lockpb::lock_client::LockClient;
use d_engine_etcd::proto::v3lockpb::{LockRequest, UnlockRequest};
use three_nodes::Result;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::etcd_calls::{Pool, VALUE, update_request};

pub(super) const KEYS: u32 = 10_000;
const LEASE_SECONDS: i64 = 3600;
const USER: &str = "bench";
const PASSWORD: &str = "not a secret";

type Outcome<T = ()> = std::result::Result<T, Status>;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Work {
    /// A put
    Put,
    /// A linearizable get
    Get,
    /// A transaction that compares a key and replaces its value
    Update,
    /// Grants a lease, puts a key with it, and revokes it
    Lease,
    /// Renews one lease
    KeepAlive,
    /// Acquires and releases a lock that nobody else wants
    Lock,
    /// Grants a lease, acquires the lock that all clients want, and revokes the lease
    SharedLock,
    /// Watches a new key, puts it, and waits for the event
    Watch,
}

/// Connections to the leader.
#[derive(Clone)]
pub(super) struct Caller {
    pool: Pool,
    token: Option<AsciiMetadataValue>,
    /// It outlasts the run.
    lease: i64,
}

impl Caller {
    pub(super) async fn connect(leader: &Endpoint, has_access_control: bool) -> Result<Self> {
        let pool = Pool::connect(leader).await?;
        let token = if has_access_control { Some(log_in(pool.any()).await?) } else { None };
        let caller = Self { pool, token, lease: 0 };
        Ok(Self { lease: caller.grant().await?, ..caller })
    }

    pub(super) async fn call(self, work: Work, random: u64) -> Outcome {
        let key = key_of(random % u64::from(KEYS));
        let unique = || Bytes::from(format!("unique/{random}"));
        match work {
            Work::Put => self.put(key, 0).await,
            Work::Get => {
                let request = self.request(RangeRequest { key, ..RangeRequest::default() });
                let found = KvClient::new(self.pool.any()).range(request).await?.into_inner().kvs;
                require(found.first().is_some_and(|record| record.value == VALUE), "a key is missing")
            }
            Work::Update => {
                let request = self.request(update_request(key, VALUE.into()));
                require(KvClient::new(self.pool.any()).txn(request).await?.get_ref().succeeded, "a key is missing")
            }
            Work::Lease => {
                let lease = self.grant().await?;
                self.put(unique(), lease).await?;
                self.revoke(lease).await
            }
            Work::KeepAlive => {
                let request = self.request(tokio_stream::once(pb::LeaseKeepAliveRequest { id: self.lease }));
                let mut responses = LeaseClient::new(self.pool.any()).lease_keep_alive(request).await?.into_inner();
                require(responses.message().await?.is_some_and(|renewed| renewed.ttl > 0), "the lease has expired")
            }
            Work::Lock => {
                let key = self.lock(unique(), self.lease).await?;
                LockClient::new(self.pool.any()).unlock(self.request(UnlockRequest { key })).await.map(drop)
            }
            Work::SharedLock => {
                let lease = self.grant().await?;
                self.lock("shared".into(), lease).await?;
                self.revoke(lease).await
            }
            Work::Watch => self.watch(unique()).await,
        }
    }

    async fn watch(&self, key: Bytes) -> Outcome {
        let create = pb::WatchCreateRequest { key: key.clone(), ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The request stream must end, or dropping the responses would not cancel the watch.
        let request = self.request(tokio_stream::once(request));
        let mut responses = WatchClient::new(self.pool.any()).watch(request).await?.into_inner();
        require(responses.message().await?.is_some_and(|first| first.created), "the watch was not created")?;
        self.put(key, 0).await?;
        require(responses.message().await?.is_some_and(|next| !next.events.is_empty()), "the watch has no event")
    }

    async fn put(&self, key: Bytes, lease: i64) -> Outcome {
        let request = self.request(PutRequest { key, value: VALUE.into(), lease, ..PutRequest::default() });
        KvClient::new(self.pool.any()).put(request).await.map(drop)
    }

    async fn grant(&self) -> Outcome<i64> {
        let request = self.request(pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 });
        Ok(LeaseClient::new(self.pool.any()).lease_grant(request).await?.get_ref().id)
    }

    async fn revoke(&self, id: i64) -> Outcome {
        LeaseClient::new(self.pool.any()).lease_revoke(self.request(pb::LeaseRevokeRequest { id })).await.map(drop)
    }

    /// Returns the key that holds the lock.
    async fn lock(&self, name: Bytes, lease: i64) -> Outcome<Bytes> {
        Ok(LockClient::new(self.pool.any()).lock(self.request(LockRequest { name, lease })).await?.into_inner().key)
    }

    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

/// Enables access control, and returns the token of a user who may write every key, but is no admin.
async fn log_in(channel: Channel) -> Result<AsciiMetadataValue> {
    let mut auth = AuthClient::new(channel);
    for name in ["root", USER] {
        let user = pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
        auth.user_add(user).await?;
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await?;
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await?;
    }
    let all = Permission { perm_type: permission::Type::Readwrite.into(), key: "\0".into(), range_end: "\0".into() };
    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: USER.into(), perm: Some(all) }).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    let login = pb::AuthenticateRequest { name: USER.into(), password: PASSWORD.into() };
    Ok(auth.authenticate(login).await?.into_inner().token.parse()?)
}

fn require(is_right: bool, otherwise: &str) -> Outcome {
    if is_right { Ok(()) } else { Err(Status::data_loss(otherwise)) }
}
