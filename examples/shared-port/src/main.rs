//! A web application whose replicas reach each other through its own axum server. `tunnel.rs` has the connection code.
#![allow(clippy::print_stdout, reason = "an example says what it does")]

#[cfg(test)]
mod tests;
mod tunnel;

use std::error::Error;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use d_engine::{Node, NodeConfig};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tower_service::Service as _;

type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;
/// Empty while the node is starting.
type Store = Arc<OnceLock<Node>>;

const DEMO_SECRET: &str = "only for loopback";

#[tokio::main]
async fn main() -> Result<()> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => demonstrate().await,
        [dir, address, seeds] => {
            let secret = std::env::var("CLUSTER_SECRET").map_err(|_| "set CLUSTER_SECRET")?;
            let config = NodeConfig::for_dir(dir).seeds(seeds.split(','));
            let node = start(config, TcpListener::bind(address).await?, &secret).await?;
            Err(node.failed().await.into())
        }
        _ => Err("usage: shared-port [DIR IP:PORT SEED,SEED,…]".into()),
    }
}

/// Starts one replica of the application.
async fn start(config: NodeConfig, listener: TcpListener, secret: &str) -> Result<Node> {
    let config = config.advertise(listener.local_addr()?.to_string());
    let ((network, tunnel), store) = (tunnel::new(secret), Store::default());
    let own = Router::new().route("/keys/{key}", get(read).put(write)).with_state(Arc::clone(&store));
    // The tunnel is merged after the middleware, which is meant for short requests.
    let app = own.layer(DefaultBodyLimit::max(1 << 20)).merge(tunnel);
    // The server comes first, because a starting node listens for members of an existing cluster.
    tokio::spawn(serve(listener, app));
    let node = Node::builder(config).network(&network).start().await?;
    Ok(store.get_or_init(|| node).clone())
}

async fn serve(listener: TcpListener, app: Router) {
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let _ = socket.set_nodelay(true);
        let app = app.clone();
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| app.clone().call(request));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service).with_upgrades());
    }
}

async fn read(State(store): State<Store>, Path(key): Path<String>) -> Result<Bytes, StatusCode> {
    let got = store.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?.get(key).await;
    got.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?.value.ok_or(StatusCode::NOT_FOUND)
}

async fn write(State(store): State<Store>, Path(key): Path<String>, value: Bytes) -> Result<(), StatusCode> {
    let put = store.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?.put(key, value).await;
    put.map(drop).map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
}

async fn demonstrate() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let nodes = start_three(|name| NodeConfig::for_dir(dir.path().join(name))).await?;
    request(&nodes[0], "PUT /keys/colour", "blue").await?;
    for node in &nodes {
        assert_eq!(request(node, "GET /keys/colour", "").await?, "blue");
        println!("http://{}/keys/colour is blue", node.config().advertised());
    }
    for node in &nodes {
        node.shutdown().await?;
    }
    Ok(())
}

async fn start_three(config: impl Fn(&str) -> NodeConfig) -> Result<Vec<Node>> {
    let (mut listeners, mut seeds, mut nodes) = (Vec::new(), Vec::new(), Vec::new());
    for name in ["a", "b", "c"] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        seeds.push(listener.local_addr()?.to_string());
        listeners.push((name, listener));
    }
    for (name, listener) in listeners {
        nodes.push(start(config(name).seeds(&seeds), listener, DEMO_SECRET).await?);
    }
    for node in &nodes {
        node.wait_ready(Duration::from_secs(60)).await?;
    }
    Ok(nodes)
}

/// Sends an HTTP request to the application of `node`, and returns the body of the response.
async fn request(node: &Node, line: &str, body: &str) -> Result<String> {
    let (mut socket, mut response) = (TcpStream::connect(node.config().advertised()).await?, String::new());
    socket.write_all(format!("{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    socket.read_to_string(&mut response).await?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => Ok(body.to_owned()),
        _ => Err(response.into()),
    }
}
