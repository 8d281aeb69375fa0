//! The Cluster service: status and admin operations, which the pipeline offers as well.

use tonic::{Request, Response, Status};

use super::admission::caller_of;
use crate::api::Result;
use crate::api::admission::{Caller, Forward, Gate};
use crate::wire::convert::{
    error_to_status, inspection_to_wire, operated_to_wire, operation_from_wire, report_to_wire,
};
use crate::wire::v1;

pub(crate) struct ClusterService {
    gate: Gate,
}

impl ClusterService {
    pub(crate) fn new(gate: Gate) -> Self {
        Self { gate }
    }
}

/// Answers a request for the node's status.
pub(crate) async fn status(caller: &Caller, request: v1::StatusRequest) -> Result<v1::NodeStatus> {
    let mut report = caller.report_of(request.node, request.confirmed).await?;
    if !request.events {
        report.events.clear();
    }
    Ok(report_to_wire(report))
}

/// Carries out an operator's request.
pub(crate) async fn operate(caller: &Caller, request: v1::Operation) -> Result<v1::Operated> {
    let (operation, forwarded) = operation_from_wire(request)?;
    caller.operate(operation, Forward::unless(forwarded)).await.map(operated_to_wire)
}

/// Answers what the node finds out about its machine and its way to the others.
pub(crate) async fn inspect(caller: &Caller, request: v1::InspectRequest) -> Result<v1::Inspection> {
    caller.inspection_of(request.node, request.only_clocks).await.map(inspection_to_wire)
}

#[tonic::async_trait]
impl v1::cluster_server::Cluster for ClusterService {
    async fn status(&self, request: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        let caller = caller_of(&self.gate, &request);
        let status = status(&caller, request.into_inner()).await.map_err(error_to_status)?;
        Ok(Response::new(v1::StatusResponse { status: Some(status) }))
    }

    async fn operate(&self, request: Request<v1::Operation>) -> Result<Response<v1::Operated>, Status> {
        let caller = caller_of(&self.gate, &request);
        operate(&caller, request.into_inner()).await.map(Response::new).map_err(error_to_status)
    }

    async fn inspect(&self, request: Request<v1::InspectRequest>) -> Result<Response<v1::InspectResponse>, Status> {
        let caller = caller_of(&self.gate, &request);
        let inspection = inspect(&caller, request.into_inner()).await.map_err(error_to_status)?;
        Ok(Response::new(v1::InspectResponse { inspection: Some(inspection) }))
    }
}
