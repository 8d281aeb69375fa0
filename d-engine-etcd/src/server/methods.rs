//! The table of methods, with their gRPC and gateway names. Both protocols call a method with encoded messages.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use prost::Message;
use tonic::{Code, Status};

use super::large::Reply;
use super::metrics::Counted;
use crate::backend::{Backend, Call, Messages, Result, errors};
use crate::services::{WatchReply, auth, cluster, coordination, kv, lease, maintenance, range, txn, watch};

pub(super) struct Method {
    pub(super) service: &'static str,
    pub(super) name: &'static str,
    pub(super) grpc_path: &'static str,
    /// Behind `/v3/`.
    pub(super) gateway_path: &'static str,
    pub(super) handler: Handler,
}

#[derive(Clone, Copy)]
pub(super) enum Handler {
    Unary(UnaryHandler),
    Streaming(StreamingHandler),
}

type UnaryHandler = fn(&Call, Bytes) -> BoxFuture<'_, Result<Reply>>;
type StreamingHandler = fn(Call, Messages<Bytes>) -> Messages<Bytes>;

macro_rules! methods {
    (Unary $name:literal $function:path) => {
        Handler::Unary(|call, request| Box::pin(async move {
            Ok(Reply::encoded(call, encode($function(call, decode(request)?).await?)))
        }))
    };
    (Listing $name:literal $function:path) => {
        Handler::Unary(|call, request| Box::pin(async move {
            Reply::streamed(call, $function(call, decode(request)?).await?, $name == "Range")
        }))
    };
    (Streaming $name:literal $function:path) => {
        Handler::Streaming(|call, requests| {
            $function(call, requests.map(|request| decode(request?)).boxed()).map_ok(encode).boxed()
        })
    };
    ($($service:literal { $($name:literal, $path:literal => $kind:ident($function:path),)+ })+) => {
        &[$($(Method {
            service: $service,
            name: $name,
            grpc_path: concat!("/", $service, "/", $name),
            gateway_path: $path,
            handler: methods!($kind $name $function),
        },)+)+]
    };
}

/// Searched from the top, so the frequent ones come first.
pub(super) static METHODS: &[Method] = methods! {
    "etcdserverpb.KV" {
        "Range", "kv/range" => Listing(range::unary),
        "Put", "kv/put" => Unary(kv::put),
        "DeleteRange", "kv/deleterange" => Listing(kv::delete_range),
        "Txn", "kv/txn" => Listing(txn::txn),
        "Compact", "kv/compaction" => Unary(kv::compact),
        "RangeStream", "kv/rangestream" => Streaming(range::stream),
    }
    "etcdserverpb.Watch" {
        "Watch", "watch" => Streaming(watch::watch),
    }
    "etcdserverpb.Lease" {
        "LeaseGrant", "lease/grant" => Unary(lease::grant),
        "LeaseRevoke", "lease/revoke" => Unary(lease::revoke),
        "LeaseKeepAlive", "lease/keepalive" => Streaming(lease::keep_alive),
        "LeaseTimeToLive", "lease/timetolive" => Unary(lease::time_to_live),
        "LeaseLeases", "lease/leases" => Unary(lease::leases),
    }
    "etcdserverpb.Cluster" {
        "MemberAdd", "cluster/member/add" => Unary(cluster::add),
        "MemberRemove", "cluster/member/remove" => Unary(cluster::remove),
        "MemberUpdate", "cluster/member/update" => Unary(cluster::update),
        "MemberList", "cluster/member/list" => Unary(cluster::list),
        "MemberPromote", "cluster/member/promote" => Unary(cluster::promote),
    }
    "etcdserverpb.Maintenance" {
        "Alarm", "maintenance/alarm" => Unary(maintenance::alarm),
        "Status", "maintenance/status" => Unary(maintenance::status),
        "Defragment", "maintenance/defragment" => Unary(maintenance::defragment),
        "Hash", "maintenance/hash" => Unary(maintenance::hash),
        "HashKV", "maintenance/hashkv" => Unary(maintenance::hash_kv),
        "Snapshot", "maintenance/snapshot" => Streaming(maintenance::snapshot),
        "MoveLeader", "maintenance/transfer-leadership" => Unary(maintenance::move_leader),
    }
    "etcdserverpb.Auth" {
        "AuthEnable", "auth/enable" => Unary(auth::enable),
        "AuthDisable", "auth/disable" => Unary(auth::disable),
        "AuthStatus", "auth/status" => Unary(auth::status),
        "Authenticate", "auth/authenticate" => Unary(auth::authenticate),
        "UserAdd", "auth/user/add" => Unary(auth::user_add),
        "UserGet", "auth/user/get" => Unary(auth::user_get),
        "UserList", "auth/user/list" => Unary(auth::user_list),
        "UserDelete", "auth/user/delete" => Unary(auth::user_delete),
        "UserChangePassword", "auth/user/changepw" => Unary(auth::user_change_password),
        "UserGrantRole", "auth/user/grant" => Unary(auth::user_grant_role),
        "UserRevokeRole", "auth/user/revoke" => Unary(auth::user_revoke_role),
        "RoleAdd", "auth/role/add" => Unary(auth::role_add),
        "RoleGet", "auth/role/get" => Unary(auth::role_get),
        "RoleList", "auth/role/list" => Unary(auth::role_list),
        "RoleDelete", "auth/role/delete" => Unary(auth::role_delete),
        "RoleGrantPermission", "auth/role/grant" => Unary(auth::role_grant_permission),
        "RoleRevokePermission", "auth/role/revoke" => Unary(auth::role_revoke_permission),
    }
    "v3lockpb.Lock" {
        "Lock", "lock/lock" => Unary(coordination::lock),
        "Unlock", "lock/unlock" => Unary(coordination::unlock),
    }
    "v3electionpb.Election" {
        "Campaign", "election/campaign" => Unary(coordination::campaign),
        "Proclaim", "election/proclaim" => Unary(coordination::proclaim),
        "Leader", "election/leader" => Unary(coordination::leader),
        "Observe", "election/observe" => Streaming(coordination::observe),
        "Resign", "election/resign" => Unary(coordination::resign),
    }
};

pub(super) async fn unary(handler: UnaryHandler, call: Call, request: Bytes, mut counted: Counted) -> Result<Reply> {
    let response = if call.needs_leader && !call.has_leader() {
        Err(errors::NO_LEADER.into())
    } else if request.len() > call.request_bytes() {
        Err(errors::TOO_LARGE.into())
    } else {
        handler(&call, request).await
    };
    counted.ends_with(response.as_ref().map_or_else(Status::code, |_| Code::Ok));
    response
}

/// The responses end with their first error. They end with one when the server stops, so that the client goes to another node.
pub(super) fn streaming(
    handler: StreamingHandler,
    call: Call,
    requests: Messages<Bytes>,
    counted: Counted,
) -> Messages<Bytes> {
    let (backend, needs_leader) = (Arc::clone(&call.backend), call.needs_leader);
    let end = async move {
        if needs_leader && !backend.has_leader() {
            return errors::NO_LEADER;
        }
        tokio::select! {
            () = backend.stopped() => errors::STOPPED,
            () = backend.leader_lost(), if needs_leader => errors::NO_LEADER,
        }
    };
    let backend = Arc::clone(&call.backend);
    let responses =
        handler(call, requests).or_else(move |status| stream_error(Arc::clone(&backend), needs_leader, status));
    let state = (responses.boxed(), end.boxed(), counted);
    let responses = stream::try_unfold(state, async |(mut responses, mut end, mut counted)| {
        let next = tokio::select! {
            biased;
            why = &mut end => Err(why.into()),
            next = responses.try_next() => next,
        };
        match &next {
            Ok(Some(_)) => {}
            Ok(None) => counted.ends_with(Code::Ok),
            Err(status) => counted.ends_with(status.code()),
        }
        Ok(next?.map(|response| (response, (responses, end, counted))))
    });
    responses.boxed()
}

/// Returns the error that ends a stream whose handler has failed with `status`.
async fn stream_error(backend: Arc<Backend>, needs_leader: bool, status: Status) -> Result<Bytes> {
    if errors::STOPPED.is(&status) {
        if needs_leader && !backend.has_leader() {
            return Err(errors::NO_LEADER.into());
        }
        // Some clients reopen a watch without a pause, and would spin while no node has a leader.
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    Err(status)
}

fn decode<T: Message + Default>(request: Bytes) -> Result<T> {
    T::decode(request).map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

fn encode(response: impl Response) -> Bytes {
    response.encoded().into()
}

/// What a method returns.
trait Response {
    fn encoded(&self) -> Vec<u8>;
}

impl<T: Message> Response for T {
    fn encoded(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

impl Response for WatchReply {
    fn encoded(&self) -> Vec<u8> {
        self.encode()
    }
}
