//! Server reflection: tools such as grpcurl learn the services and messages from the node, and need no `.proto` files.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_reflection::server::Builder;

use crate::server::limits::limited::{Incoming, Lasting, Limits};
use crate::sync::{Phase, Stop};
use crate::wire::DESCRIPTORS;

/// Adds both versions of the service: many tools know only the older one.
pub(crate) fn add_reflection(routes: Routes, limits: &Arc<Limits>, stop: &Stop) -> Routes {
    const GENERATED: &str = "the generated descriptors are valid";
    let described = || Builder::configure().register_encoded_file_descriptor_set(DESCRIPTORS);
    let new = UntilStop { service: described().build_v1().expect(GENERATED), stop: stop.clone() };
    let old = UntilStop { service: described().build_v1alpha().expect(GENERATED), stop: stop.clone() };
    routes.add_service(limits.guard(Lasting::Both, new)).add_service(limits.guard(Lasting::Both, old))
}

/// Ends the requests of each call when the server stops. Tools hold a call open between their questions.
#[derive(Clone)]
struct UntilStop<S> {
    service: S,
    stop: Stop,
}

impl<S: NamedService> NamedService for UntilStop<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>, Error = Infallible>> Service<http::Request<Incoming>> for UntilStop<S> {
    type Response = S::Response;
    type Error = Infallible;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Incoming>) -> Self::Future {
        let mut stop = self.stop.clone();
        let stopping = async move { stop.reached(Phase::Stopping).await };
        let until = |body| Body::new(StreamBody::new(BodyStream::new(body).take_until(Box::pin(stopping))));
        self.service.call(request.map(until))
    }
}
