//! Traffic counters of a node's port: client calls by method and status code, and bytes.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};
use tonic::Code;
use tonic::codegen::http;

use crate::metrics::{Metric, Reporter, Total};
use crate::sync::lock;

static REQUESTS: Metric = Metric::count(
    "d_engine_net_grpc_requests_total",
    "gRPC requests handled, by method and status code; each pipelined request is counted separately",
);
static CONNECTIONS: Metric = Metric::count("d_engine_net_client_connections", "open client connections");
static FROM_CLIENTS: Metric = Metric::bytes("d_engine_net_client_received_bytes_total", "bytes received from clients");
static TO_CLIENTS: Metric = Metric::bytes("d_engine_net_client_sent_bytes_total", "bytes sent to clients");
static FROM_PEER: Metric =
    Metric::bytes("d_engine_net_peer_received_bytes_total", "bytes of Raft messages received from a peer");
static TO_PEER: Metric = Metric::bytes("d_engine_net_peer_sent_bytes_total", "bytes of Raft messages sent to a peer");
static PEER_FAILURES: Metric = Metric::count(
    "d_engine_net_peer_send_failures_total",
    "times that a connection to a peer failed or broke, or its send queue overflowed",
);

/// Where the methods of this package are served.
const PACKAGE: &str = "/d_engine.v1.";

/// The methods that are told apart, in order. `Pipeline` has those of its requests as well.
const METHODS: &[&str] = &[
    "Access/Grant",
    "Access/List",
    "Access/Remove",
    "Access/RenewToken",
    "Access/Revoke",
    "Access/RotateToken",
    "Access/TurnOff",
    "Access/TurnOn",
    "App/Call",
    "App/Query",
    "App/Status",
    "App/Upgrade",
    "Cluster/Inspect",
    "Cluster/Operate",
    "Cluster/Status",
    "Kv/Compact",
    "Kv/CompareAndSwap",
    "Kv/Delete",
    "Kv/DeleteRange",
    "Kv/Get",
    "Kv/GetHistory",
    "Kv/Put",
    "Kv/Range",
    "Kv/SetHistory",
    "Kv/Txn",
    "Lease/Grant",
    "Lease/KeepAlive",
    "Lease/List",
    "Lease/Revoke",
    "Lease/TimeToLive",
    "Pipeline/Inspect",
    "Pipeline/Open",
    "Pipeline/Operation",
    "Pipeline/Propose",
    "Pipeline/Read",
    "Pipeline/Status",
    "Session/Close",
    "Session/Open",
    "Snapshots/Fetch",
    "Snapshots/Send",
    "Watch/Open",
];
/// Anything else that is asked for: strangers must not be able to make up labels.
const OTHER: &str = "other";

/// As other gRPC servers name them, in the order of their numbers.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Members that are told apart. A cluster has fewer; but a stranger could name any number of them.
const PEERS_MAX: usize = 64;

/// One of [`METHODS`], or any other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Method(usize);

impl Method {
    // The requests on a pipeline: found without a search, because there may be very many.
    pub(crate) const PIPELINED_INSPECT: Self = Self::named("Pipeline/Inspect");
    pub(crate) const PIPELINED_OPERATION: Self = Self::named("Pipeline/Operation");
    pub(crate) const PIPELINED_PROPOSE: Self = Self::named("Pipeline/Propose");
    pub(crate) const PIPELINED_READ: Self = Self::named("Pipeline/Read");
    pub(crate) const PIPELINED_STATUS: Self = Self::named("Pipeline/Status");
    pub(crate) const OTHER: Self = Self(METHODS.len());

    /// One of the methods, while this is compiled.
    const fn named(name: &str) -> Self {
        let mut place = 0;
        while !name.as_bytes().eq_ignore_ascii_case(METHODS[place].as_bytes()) {
            place += 1;
        }
        Self(place)
    }

    /// The method with this path, or with this name.
    pub(crate) fn at(path: &str) -> Self {
        Self(METHODS.binary_search(&path.strip_prefix(PACKAGE).unwrap_or(path)).unwrap_or(Self::OTHER.0))
    }

    fn name(self) -> &'static str {
        METHODS.get(self.0).copied().unwrap_or(OTHER)
    }
}

#[derive(Debug)]
pub(crate) struct Traffic {
    requests: [MethodTotals; METHODS.len() + 1],
    pub(crate) from_clients: Total,
    pub(crate) to_clients: Total,
    pub(crate) connections: AtomicU64,
    peers: Mutex<BTreeMap<u64, Arc<PeerTraffic>>>,
}

type MethodTotals = [Total; CODES.len()];

impl Default for Traffic {
    fn default() -> Self {
        Self {
            requests: std::array::from_fn(|_| MethodTotals::default()),
            from_clients: Total::default(),
            to_clients: Total::default(),
            connections: AtomicU64::default(),
            peers: Mutex::default(),
        }
    }
}

/// The traffic from and to one member.
#[derive(Debug, Default)]
pub(crate) struct PeerTraffic {
    pub(crate) received: Total,
    pub(crate) sent: Total,
    pub(crate) send_failures: Total,
}

impl Traffic {
    /// Where to count what comes from a member and goes to it.
    pub(crate) fn peer(&self, node: u64) -> Arc<PeerTraffic> {
        let mut peers = lock(&self.peers);
        let is_full = peers.len() >= PEERS_MAX && !peers.contains_key(&node);
        if is_full { Arc::default() } else { Arc::clone(peers.entry(node).or_default()) }
    }

    /// So many requests were answered alike.
    pub(crate) fn answered(&self, method: Method, code: Code, count: u64) {
        self.requests[method.0][code as usize].add(count);
    }

    #[cfg(test)]
    pub(crate) fn count(&self, method: Method, code: Code) -> u64 {
        self.requests[method.0][code as usize].get()
    }

    pub(crate) fn report(&self, reporter: &mut Reporter) {
        for (method, totals) in self.requests.iter().enumerate() {
            for (code, total) in CODES.iter().zip(totals).filter(|(_, total)| total.get() > 0) {
                reporter.total(&REQUESTS, &[("method", Method(method).name()), ("code", code)], total);
            }
        }
        reporter.gauge(&CONNECTIONS, &[], self.connections.load(Ordering::Relaxed) as f64);
        reporter.total(&FROM_CLIENTS, &[], &self.from_clients);
        reporter.total(&TO_CLIENTS, &[], &self.to_clients);
        for (node, peer) in &*lock(&self.peers) {
            let label = [("peer", &*node.to_string())];
            reporter.total(&FROM_PEER, &label, &peer.received);
            reporter.total(&TO_PEER, &label, &peer.sent);
            reporter.total(&PEER_FAILURES, &label, &peer.send_failures);
        }
    }
}

/// A request until it is answered. One that is dropped before was given up by its client.
#[derive(Debug)]
pub(crate) struct Asked {
    traffic: Arc<Traffic>,
    method: Method,
    code: Code,
}

impl Asked {
    pub(crate) fn new(traffic: &Arc<Traffic>, path: &str) -> Self {
        Self { traffic: Arc::clone(traffic), method: Method::at(path), code: Code::Cancelled }
    }

    /// Looks for the status in the headers or the trailers of an answer; `None`: it comes later.
    pub(crate) fn answered(mut self, headers: &http::HeaderMap) -> Option<Self> {
        let Some(code) = headers.get("grpc-status") else { return Some(self) };
        self.code = Code::from_bytes(code.as_bytes());
        None
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.traffic.answered(self.method, self.code, 1);
    }
}

/// Counts what is read from a peer.
pub(crate) struct Counted<R> {
    reader: R,
    peer: Arc<PeerTraffic>,
}

impl<R> Counted<R> {
    pub(crate) fn new(reader: R, peer: Arc<PeerTraffic>) -> Self {
        Self { reader, peer }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Counted<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.reader).poll_read(context, buffer);
        self.peer.received.add((buffer.filled().len() - before) as u64);
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_of_the_services_is_told_apart() {
        let generated = include_str!("wire/generated/d_engine.v1.rs");
        let paths = generated.split('"').filter(|text| text.starts_with(PACKAGE));
        let known = paths.inspect(|path| assert_eq!(Method::at(path).name(), &path[PACKAGE.len()..])).count();
        assert!(known >= METHODS.len() - 5 && METHODS.is_sorted());
        assert_eq!(Method::at("/d_engine.v1.Kv/Guess").name(), OTHER);
        let pipelined =
            [Method::PIPELINED_OPERATION, Method::PIPELINED_PROPOSE, Method::PIPELINED_READ, Method::PIPELINED_STATUS];
        let names = ["Pipeline/Operation", "Pipeline/Propose", "Pipeline/Read", "Pipeline/Status"];
        assert_eq!(pipelined.map(Method::name), names);
    }

    #[test]
    fn a_request_counts_once_with_the_code_of_its_answer() {
        let traffic = Arc::new(Traffic::default());
        let count = |code: Code| traffic.requests[Method::at("Kv/Put").0][code as usize].get();
        let ask = || Asked::new(&traffic, "/d_engine.v1.Kv/Put");
        let (mut none, mut busy) = (http::HeaderMap::new(), http::HeaderMap::new());
        busy.insert("grpc-status", 8.into());
        assert!(ask().answered(&busy).is_none());
        let waits = ask().answered(&none).unwrap();
        none.insert("grpc-status", 0.into());
        assert!(waits.answered(&none).is_none());
        drop(ask());
        assert_eq!([Code::Ok, Code::ResourceExhausted, Code::Cancelled].map(count), [1; 3]);
    }
}
