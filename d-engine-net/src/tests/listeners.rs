//! Behaviour that every kind of port must have.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep};
use tonic::body::Body;

use super::clock::steadily;
use super::fake::{FakeServer, VALUE_LEN_MAX};
use crate::api::ServerLimits;
use crate::client::Client;
use crate::port::{self, PortClient, Protocol};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 1;

/// Answers a gRPC call for the key `k` with a large value, and other requests with `ok`.
struct Other {
    /// The gRPC calls that it has begun to work on.
    started: Arc<AtomicUsize>,
}

impl Protocol for Other {
    fn is_lasting(&self, _: &str) -> bool {
        false
    }

    fn grpc(&self, _: Arc<PortClient>, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        let started = Arc::clone(&self.started);
        Box::pin(async move {
            started.fetch_add(1, Ordering::Relaxed);
            let is_found = request.into_body().collect().await.is_ok_and(|body| body.to_bytes().ends_with(b"k"));
            Response::new(Body::new(Full::new(Bytes::from(vec![7; if is_found { VALUE_LEN_MAX } else { 0 }]))))
        })
    }

    fn http(&self, _: Arc<PortClient>, _: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        // The response is not ready before the server can see that the client has closed its side.
        yield_now().map(|()| Response::new(Body::new("ok\n".to_owned()))).boxed()
    }
}

struct Ports {
    server: FakeServer,
    other: String,
    started: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl Ports {
    async fn start(limits: ServerLimits) -> Self {
        let server = FakeServer::start_limited(limits).await;
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (other, mut task) = (socket.local_addr().unwrap().to_string(), JoinSet::new());
        let started = Arc::default();
        let protocol = Box::new(Other { started: Arc::clone(&started) });
        task.spawn(port::serve(socket, None, server.node.clone(), protocol, std::future::pending().boxed()));
        Self { server, other, started, _task: task }
    }

    /// Starts with a large value in the key `k`.
    async fn with_value() -> Self {
        let ports = Self::start(ServerLimits::default()).await;
        let client = Client::new([ports.server.address.clone()]).unwrap();
        steadily(client.put("k", vec![7; VALUE_LEN_MAX])).await.unwrap();
        ports
    }

    fn all(&self) -> [&str; 3] {
        [&self.server.address, &self.server.http, &self.other]
    }

    fn grpc(&self) -> [&str; 2] {
        [&self.server.address, &self.other]
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A call that reads a key of one byte.
fn get(stream: u32, key: &str) -> Vec<u8> {
    let literal = |name: &[u8], value: &str| [name, &[value.len() as u8], value.as_bytes()].concat();
    let (path, kind) = (literal(&[0x04], "/d_engine.v1.Kv/Get"), literal(&[0x0f, 0x10], "application/grpc"));
    let block = [vec![0x83, 0x86], path, kind].concat();
    [
        frame(HEADERS, 4, stream, &block),
        frame(DATA, END_STREAM, stream, &[b"\0\0\0\0\x03\x0a\x01", key.as_bytes()].concat()),
    ]
    .concat()
}

/// Opens an HTTP/2 connection with large windows, and sends `frames`. It never answers a ping.
async fn http2(address: &str, frames: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let windows = [frame(4, 0, 0, &[0, 4, 4, 0, 0, 0]), frame(8, 0, 0, &[4, 0, 0, 0])].concat();
    socket.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &windows[..], frames].concat()).await.unwrap();
    socket
}

/// Reads frames until `stream` has delivered a whole value.
async fn read_value(socket: &mut TcpStream, stream: u32) -> std::io::Result<()> {
    let mut received = 0;
    while received < VALUE_LEN_MAX {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        socket.read_exact(&mut payload).await?;
        if head[3] == DATA && head[5..] == stream.to_be_bytes() {
            received += payload.len();
        }
    }
    Ok(())
}

/// Sends a request, closes the sending side as scripts do, and returns the response.
async fn ask(address: &str, path: &str) -> String {
    ask_with(address, path, "Host: localhost\r\n").await
}

async fn ask_with(address: &str, path: &str, headers: &str) -> String {
    let (mut socket, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    socket.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n").as_bytes()).await.unwrap();
    socket.shutdown().await.unwrap();
    socket.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn a_client_that_closes_its_side_after_the_request_gets_the_response() {
    let ports = Ports::start(ServerLimits::default()).await;
    for address in ports.all() {
        assert!(ask(address, "/healthz").await.ends_with("ok\n"), "{address}");
    }
}

#[tokio::test]
async fn the_page_of_another_site_is_refused_and_other_clients_are_not() {
    let ports = Ports::start(ServerLimits::default()).await;
    for (path, headers, code) in [
        ("/status.json", "Host: localhost:1\r\nOrigin: https://site.example\r\n", "403"),
        ("/status.json", "Host: localhost:1\r\nOrigin: http://localhost:2\r\n", "403"),
        ("/status.json", "Host: localhost:1\r\nOrigin: null\r\n", "403"),
        ("/healthz", "Host: localhost:1\r\nOrigin: https://site.example\r\n", "403"),
        ("/status.json", "Host: site.example:1\r\n", "403"),
        ("/status.json", "Host: site.example:1\r\nOrigin: http://site.example:1\r\n", "403"),
        ("/status.json", "Host: site.example:1\r\nContent-Type: application/grpc\r\n", "403"),
        ("/status.json", "Host: localhost.site.example\r\n", "403"),
        ("/status.json", "Host: 127.0.0.1.site.example\r\n", "403"),
        ("/status.json", "Host: localhost:1\r\nOrigin: http://localhost:1\r\n", "200"),
        ("/status.json", "Host: [::1]:1\r\n", "200"),
        ("/status.json", "Host: 192.0.2.1:1\r\n", "200"),
        ("/status.json", "", "200"),
        ("/healthz", "Host: proxy.example\r\n", "200"),
    ] {
        for address in ports.all() {
            let response = ask_with(address, path, headers).await;
            assert_eq!(response.split(' ').nth(1), Some(code), "{address}{path} with {headers}: {response}");
        }
    }
}

#[tokio::test]
async fn the_connection_limit_rejects_everything_but_health_checks() {
    let mut limits = ServerLimits::default();
    limits.connections = 0;
    let ports = Ports::start(limits).await;
    for address in ports.all() {
        assert!(ask(address, "/metrics").await.contains("limits.max_connections"), "{address}");
        assert!(ask(address, "/healthz").await.ends_with("ok\n"), "{address}");
    }
}

#[tokio::test]
async fn a_burst_of_cancelled_calls_is_not_executed_and_does_not_close_the_connection() {
    let ports = Ports::with_value().await;
    let cancelled = |stream| [get(stream, "-"), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat();
    let frames: Vec<u8> = (1..8_001).step_by(2).flat_map(cancelled).chain(get(8_001, "k")).collect();
    for address in ports.grpc() {
        read_value(&mut http2(address, &frames).await, 8_001).await.unwrap();
    }
    // A few calls are started whenever the server has caught up with the client.
    let started = ports.started.load(Ordering::Relaxed);
    assert!((1..400).contains(&started), "{started} of 4,000");
}

#[tokio::test]
async fn a_slow_reader_keeps_its_connection_although_it_answers_no_ping() {
    let ports = Ports::with_value().await;
    for address in ports.grpc() {
        let mut socket = http2(address, &get(1, "k")).await;
        read_value(&mut socket, 1).await.unwrap();
        tokio::time::pause();
        // At 20 KiB/s, the value would still be arriving.
        sleep(Duration::from_secs(50)).await;
        tokio::time::resume();
        socket.write_all(&get(3, "k")).await.unwrap();
        read_value(&mut socket, 3).await.unwrap();
    }
}

#[tokio::test]
async fn a_silent_client_is_disconnected() {
    let ports = Ports::start(ServerLimits::default()).await;
    for address in ports.grpc() {
        let mut socket = http2(address, &[]).await;
        socket.read_u8().await.unwrap();
        tokio::time::pause();
        let since = Instant::now();
        socket.read_to_end(&mut Vec::new()).await.unwrap();
        assert!(since.elapsed() < Duration::from_secs(20), "{address}: {:?}", since.elapsed());
        tokio::time::resume();
    }
}
