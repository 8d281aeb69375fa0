//! Routes each request to gRPC, the gateway, or a page such as `/health`.

use std::sync::Arc;

use d_engine_net::admission::Proof;
use d_engine_net::port::{PortClient, PortTraffic, Protocol, grpc_timeout};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Method, Request, Response, StatusCode};

use super::gateway::{self, whole};
use super::grpc;
use super::methods::{Handler, METHODS};
use super::metrics::Counts;
use super::pages::{Pages, TEXT};
use crate::backend::{Backend, Call, Result, errors};

#[derive(Clone)]
pub(super) struct Routes {
    pub(super) backend: Arc<Backend>,
    pub(super) counts: Counts,
    /// Whether the common name of a client's certificate is its user.
    pub(super) client_cert_auth: bool,
}

impl Routes {
    pub(super) fn pages(&self) -> Pages {
        Pages::Running { backend: Arc::clone(&self.backend), counts: self.counts.clone() }
    }

    async fn answer_http(&self, client: Arc<PortClient>, request: Request<Body>) -> Result<Response<Body>> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        if let Some(place) = gateway::find(path) {
            if head.method != Method::POST {
                return Ok(whole(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n"));
            }
            let (method, timeout) = (&METHODS[place], grpc_timeout(&head.headers)?);
            let call = self.call(client, &head.headers, method.name);
            return gateway::answer(method, call, body, timeout, self.counts.start(place, timeout)).await;
        }
        if path == "/metrics" {
            self.call(client, &head.headers, "http").check_locally(&[]).await?;
        }
        self.pages().get(&head.uri).await?.ok_or_else(|| match path.starts_with("/v2/") {
            true => errors::own(Code::NotFound, "the etcd v2 API is not supported; use /v3/"),
            false => errors::own(Code::NotFound, format!("{path} was not found on the etcd port")),
        })
    }

    fn call(&self, client: Arc<PortClient>, headers: &HeaderMap, method: &'static str) -> Call {
        let first = |names: [&str; 2]| names.iter().find_map(|name| headers.get(*name)?.to_str().ok());
        let token = first(["token", "authorization"]).map(|token| token.trim_start_matches("Bearer ").to_owned());
        let proof = match client.common_name() {
            Some(name) if self.client_cert_auth && token.is_none() => Proof::Certificate(name),
            _ => Proof::Token(token),
        };
        let needs_leader = first(["hasleader", "grpc-metadata-hasleader"]) == Some("true");
        Call {
            backend: Arc::clone(&self.backend),
            caller: Arc::new(client.caller(proof).calling(method)),
            client,
            needs_leader,
            first_leadership: self.backend.leadership(),
        }
    }
}

impl Protocol for Routes {
    fn traffic(&self) -> PortTraffic {
        self.counts.traffic.clone()
    }

    fn is_lasting(&self, path: &str) -> bool {
        grpc_method(path).is_some_and(|place| matches!(METHODS[place].handler, Handler::Streaming(_)))
    }

    fn waits(&self, path: &str) -> bool {
        gateway::find(path)
            .is_some_and(|place| matches!(METHODS[place].name, "Watch" | "Lock" | "Campaign" | "Observe"))
    }

    fn grpc(&self, client: Arc<PortClient>, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        let path = request.uri().path();
        let Some(place) = grpc_method(path) else {
            return ready(
                errors::own(Code::Unimplemented, format!("{path} is not supported on the etcd port")).into_http(),
            )
            .boxed();
        };
        let call = self.call(client, request.headers(), METHODS[place].name);
        // The listener enforces the timeout.
        let counted = self.counts.start(place, grpc_timeout(request.headers()).unwrap_or_default());
        grpc::answer(METHODS[place].handler, call, request, counted).boxed()
    }

    fn http(&self, client: Arc<PortClient>, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        let routes = self.clone();
        Box::pin(
            async move { routes.answer_http(client, request).await.unwrap_or_else(|status| gateway::error(&status)) },
        )
    }
}

fn grpc_method(path: &str) -> Option<usize> {
    METHODS.iter().position(|method| method.grpc_path == path)
}
