//! Carries d-engine's streams over upgraded HTTP connections.

use std::io;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, CONNECTION, HOST, UPGRADE};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use d_engine::network::{Dialer, Network, Remote, Stream, async_trait};
use hyper_util::rt::TokioIo;
use subtle::ConstantTimeEq as _;
use tokio::net::TcpStream;

/// Returns the node's network, and the route that feeds it. Callers that know `secret` are nodes.
pub(crate) fn new(secret: &str) -> (Network, Router) {
    let credentials = format!("Bearer {secret}");
    let network = Network::new(Upgrader { credentials: credentials.clone() });
    (network.clone(), Router::new().route("/d-engine", get(accept)).with_state((network, credentials)))
}

async fn accept(State((network, credentials)): State<(Network, String)>, request: Request) -> Response {
    let presented = request.headers().get(AUTHORIZATION);
    if !presented.is_some_and(|value| value.as_bytes().ct_eq(credentials.as_bytes()).into()) {
        return StatusCode::FORBIDDEN.into_response();
    }
    // On an error, the stream closes and the other node dials again.
    tokio::spawn(async move {
        let stream = hyper::upgrade::on(request).await.map_err(io::Error::other)?;
        network.serve(TokioIo::new(stream), Remote::node()).await
    });
    (StatusCode::SWITCHING_PROTOCOLS, [(CONNECTION, "upgrade"), (UPGRADE, "d-engine")]).into_response()
}

struct Upgrader {
    credentials: String,
}

#[async_trait]
impl Dialer for Upgrader {
    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(socket)).await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        let request = Request::get("/d-engine").header(HOST, address).header(AUTHORIZATION, &self.credentials);
        let request = request.header(CONNECTION, "upgrade").header(UPGRADE, "d-engine").body(Body::empty());
        let response = sender.send_request(request.map_err(io::Error::other)?).await.map_err(io::Error::other)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(io::Error::other(format!("the server responded with {}", response.status())));
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?)))
    }
}
