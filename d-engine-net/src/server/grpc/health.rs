//! The gRPC health checking service (`grpc.health.v1`), for Kubernetes, load balancers and gRPC libraries.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use crate::api::NodeService;
use crate::server::identity::info;
use crate::server::limits::limited::{Lasting, Limited, Limits};
use crate::server::limits::quota::Place;
use crate::sync::{Phase, Stop};
use crate::wire::convert::error_to_status;
use crate::wire::health::health_check_response::ServingStatus;
use crate::wire::health::health_server::{self, HealthServer};
use crate::wire::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use crate::wire::v1;

/// Between two looks for a change that somebody watches for.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The whole process.
const PROCESS: &str = "";
/// Services of the node: they serve while the node is ready.
const SERVICES: [&str; 9] = [
    v1::access_server::SERVICE_NAME,
    v1::app_server::SERVICE_NAME,
    v1::cluster_server::SERVICE_NAME,
    v1::kv_server::SERVICE_NAME,
    v1::lease_server::SERVICE_NAME,
    v1::pipeline_server::SERVICE_NAME,
    v1::session_server::SERVICE_NAME,
    v1::snapshots_server::SERVICE_NAME,
    v1::watch_server::SERVICE_NAME,
];

/// The service behind the limits.
pub(crate) type Health = Limited<HealthServer<HealthService>>;

/// Says whether the node's services can serve.
pub(crate) struct HealthService {
    node: Arc<dyn NodeService>,
    limits: Arc<Limits>,
    stop: Stop,
}

/// The service, for every server of the node.
pub(crate) fn health(node: &Arc<dyn NodeService>, limits: &Arc<Limits>, stop: &Stop) -> Health {
    let service = HealthService { node: Arc::clone(node), limits: Arc::clone(limits), stop: stop.clone() };
    limits.guard(Lasting::Neither, HealthServer::new(service))
}

/// Whether a call is for this service.
pub(crate) fn is_for_health(path: &str) -> bool {
    path.split('/').nth(1) == Some(health_server::SERVICE_NAME)
}

/// The status of a service; `None`: there is none of that name.
fn status_of(node: &dyn NodeService, service: &str) -> Option<ServingStatus> {
    match service {
        PROCESS => Some(ServingStatus::Serving),
        _ if !SERVICES.contains(&service) => None,
        _ if node.readiness().is_ok() => Some(ServingStatus::Serving),
        _ => Some(ServingStatus::NotServing),
    }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl health_server::Health for HealthService {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        match status_of(&*self.node, &service) {
            Some(status) => Ok(Response::new(answer(status))),
            None => Err(Status::not_found(format!(
                "unknown service {service:?}; use {:?} for readiness, or an empty name for liveness",
                v1::kv_server::SERVICE_NAME
            ))),
        }
    }

    async fn list(&self, _: Request<HealthListRequest>) -> Result<Response<HealthListResponse>, Status> {
        let services = SERVICES.into_iter().chain([PROCESS]);
        let statuses = services.filter_map(|name| Some((name.to_owned(), answer(status_of(&*self.node, name)?))));
        Ok(Response::new(HealthListResponse { statuses: statuses.collect::<HashMap<_, _>>() }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let place = info(request.extensions())
            .map(|info| self.limits.enter(&info.reader))
            .transpose()
            .map_err(error_to_status)?;
        let watcher = Watcher {
            node: Arc::clone(&self.node),
            stop: self.stop.clone(),
            service: request.into_inner().service,
            said: None,
            _place: place,
        };
        Ok(Response::new(Box::pin(stream::unfold(watcher, Watcher::next))))
    }
}

/// Sends the status of a service, and each change.
struct Watcher {
    node: Arc<dyn NodeService>,
    stop: Stop,
    service: String,
    said: Option<ServingStatus>,
    _place: Option<Place<usize>>,
}

impl Watcher {
    async fn next(mut self) -> Option<(Result<HealthCheckResponse, Status>, Self)> {
        loop {
            let is_last = self.stop.is_stopping();
            let status = status_of(&*self.node, &self.service).unwrap_or(ServingStatus::ServiceUnknown);
            if self.said.replace(status) != Some(status) {
                return Some((Ok(answer(status)), self));
            }
            if is_last {
                return None;
            }
            tokio::select! {
                () = sleep(LOOK_INTERVAL) => {}
                () = self.stop.reached(Phase::Stopping) => {}
            }
        }
    }
}
