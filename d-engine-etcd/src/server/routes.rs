//! Takes each request to gRPC, the gateway, or a page such as `/health`.

use std::sync::Arc;
use std::time::Duration;

use d_engine::ReadMode;
use d_engine_net::admission::Proof;
use d_engine_net::port::{PortClient, Protocol};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use serde_json::json;
use tokio::time::timeout;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Method, Request, Response, StatusCode, Uri};

use super::gateway::{self, JSON, whole};
use super::grpc;
use super::methods::{Handler, METHODS};
use super::metrics::{self, Calls, Counted};
use crate::backend::{Backend, Call, Result, VERSION, errors};

const TEXT: &str = "text/plain; charset=utf-8";
/// Time for the read by which a health check finds a quorum.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Routes {
    backend: Arc<Backend>,
    /// Whether the common name of a client's certificate is its user.
    client_cert_auth: bool,
    /// In the order of [`METHODS`].
    calls: Arc<[Arc<Calls>]>,
}

impl Routes {
    pub(super) fn new(backend: Arc<Backend>, client_cert_auth: bool) -> Self {
        Self { backend, client_cert_auth, calls: METHODS.iter().map(|_| Arc::default()).collect() }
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
        }
    }
}

impl Protocol for Routes {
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
        grpc::answer(METHODS[place].handler, call, request, Counted::new(&self.calls[place])).boxed()
    }

    fn http(&self, client: Arc<PortClient>, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        let (head, body) = request.into_parts();
        let found = gateway::find(head.uri.path());
        let method = found.map_or("http", |place| METHODS[place].name);
        let (call, calls) = (self.call(client, &head.headers, method), Arc::clone(&self.calls));
        Box::pin(async move {
            let answered = match found {
                Some(place) if head.method == Method::POST => {
                    gateway::answer(&METHODS[place], call, body, Counted::new(&calls[place])).await
                }
                Some(_) => Ok(whole(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n")),
                None => page(&call, &head.uri, &calls).await,
            };
            answered.unwrap_or_else(|status| gateway::error(&status))
        })
    }
}

fn grpc_method(path: &str) -> Option<usize> {
    METHODS.iter().position(|method| method.grpc_path == path)
}

async fn page(call: &Call, uri: &Uri, calls: &[Arc<Calls>]) -> Result<Response<Body>> {
    let (well, unwell) = (StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE);
    Ok(match uri.path() {
        "/version" => whole(well, JSON, format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"3.5.0"}}"#)),
        "/metrics" => whole(well, "text/plain; version=0.0.4; charset=utf-8", metrics::text(call, calls).await?),
        "/health" => match health(call, uri.query().is_some_and(|query| query.contains("serializable=true"))).await {
            Ok(()) => whole(well, JSON, r#"{"health":"true","reason":""}"#),
            Err(why) => whole(unwell, JSON, json!({ "health": "false", "reason": why }).to_string()),
        },
        path @ ("/livez" | "/readyz") => match health(call, path == "/livez").await {
            Ok(()) => whole(well, TEXT, "ok\n"),
            Err(why) => whole(unwell, TEXT, why + "\n"),
        },
        path if path.starts_with("/v2/") => {
            return Err(errors::own(Code::NotFound, "the etcd v2 API is not supported; use /v3/"));
        }
        path => return Err(errors::own(Code::NotFound, format!("{path} was not found on the etcd port"))),
    })
}

/// Whether the node can read its own copy; unless `is_local`, also whether it is ready and has a quorum.
async fn health(call: &Call, is_local: bool) -> Result<(), String> {
    if !is_local {
        call.node.readiness()?;
    }
    let read = async {
        if is_local {
            return call.revisions(ReadMode::Local).await;
        }
        call.wait_until_prepared().await?;
        call.revisions(ReadMode::Linearizable).await
    };
    let read = timeout(HEALTH_TIMEOUT, read).await.unwrap_or_else(|_| Err(errors::TIMED_OUT.into()));
    read.map(drop).map_err(|status| status.message().to_owned())
}
