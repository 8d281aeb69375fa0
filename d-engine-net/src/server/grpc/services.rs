//! Routes HTTP/2 requests to a node's gRPC services, with a fallback for other requests.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::TryFutureExt as _;
use futures_util::future::Either;
use hyper::http::request::Parts;
use hyper::{Request, Response};
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::service::Routes;

use super::cluster::ClusterService;
use super::health::Health;
use super::kv::KvService;
use super::pipeline::PipelineService;
use super::reflection::add_reflection;
use super::snapshots::SnapshotService;
use super::watch::WatchService;
use crate::api::ServerLimits;
use crate::api::admission::Gate;
use crate::peers::Peers;
use crate::server::http::Http;
use crate::server::limits::limited::{Lasting, Limited, Limits};
use crate::sync::Stop;
use crate::wire::v1::access_server::AccessServer;
use crate::wire::v1::app_server::AppServer;
use crate::wire::v1::cluster_server::ClusterServer;
use crate::wire::v1::kv_server::KvServer;
use crate::wire::v1::lease_server::LeaseServer;
use crate::wire::v1::pipeline_server::PipelineServer;
use crate::wire::v1::session_server::SessionServer;
use crate::wire::v1::snapshots_server::SnapshotsServer;
use crate::wire::v1::watch_server::WatchServer;

/// The services, and the most frequent one apart.
pub(crate) struct Services {
    pub(crate) all: Routes,
    kv: Limited<KvServer<KvService>>,
}

impl Services {
    /// Calls of `Kv` bypass the router, which makes several allocations for each call.
    pub(crate) fn call(
        &self,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + use<> {
        if request.uri().path().starts_with("/d_engine.v1.Kv/") {
            Either::Left(self.kv.clone().call(request).map_ok(|response| response.map(Body::new)))
        } else {
            Either::Right(self.all.clone().call(request))
        }
    }
}

/// The frequent calls that read no range of keys.
pub(crate) fn is_short(path: &str) -> bool {
    let method = path.strip_prefix("/d_engine.v1.");
    matches!(method, Some("Kv/Put" | "Kv/Get" | "Kv/Delete" | "Kv/CompareAndSwap" | "Lease/Grant" | "Lease/KeepAlive"))
}

pub(crate) fn routes(
    gate: &Gate,
    peers: &Peers,
    stop: &Stop,
    allowed: &ServerLimits,
    limits: &Arc<Limits>,
    http: &Http,
    health: &Health,
) -> Services {
    let len_max = allowed.request_bytes;
    let key_value = KvService::new(gate.clone(), stop.clone());
    let pipeline = PipelineServer::new(PipelineService::new(gate.clone(), limits.clone(), stop.clone()));
    let watches = WatchServer::new(WatchService::new(gate.clone(), stop.clone()));
    let snapshots = SnapshotsServer::new(SnapshotService::new(gate.clone(), peers, stop.clone()));
    let (kv, leases) = (KvServer::new(key_value.clone()), LeaseServer::new(key_value.clone()));
    let kv = limits.guard(Lasting::Neither, kv.max_decoding_message_size(len_max));
    let app = AppServer::new(key_value.clone()).max_decoding_message_size(len_max);
    let routes = Routes::default()
        .add_service(limits.guard(Lasting::Both, pipeline.max_decoding_message_size(len_max)))
        .add_service(kv.clone())
        .add_service(limits.guard(Lasting::Neither, app))
        .add_service(limits.guard(Lasting::Neither, leases.max_decoding_message_size(len_max)))
        .add_service(limits.guard(Lasting::Neither, AccessServer::new(key_value.clone())))
        .add_service(limits.guard(Lasting::Neither, SessionServer::new(key_value)))
        .add_service(limits.guard(Lasting::Answers, watches))
        .add_service(limits.guard(Lasting::Snapshots, snapshots))
        .add_service(limits.guard(Lasting::Neither, ClusterServer::new(ClusterService::new(gate.clone()))))
        .add_service(health.clone());
    let http = http.clone();
    let others = move |head: Parts| http.answer_http2(head);
    let routes = add_reflection(routes, limits, stop).into_axum_router().fallback(others);
    Services { all: Routes::from(routes).prepare(), kv }
}
