//! Accepts connections: peers' go to `peers`, those of clients to the gRPC server or to [`Http`]. Clients are refused while file
//! descriptors are scarce or clients hold too many connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::authority::ClientStream;
use super::caller::{Caller, Client, Port, identify};
use super::descriptors::{NodeAddresses, Room, Undecided, UndecidedPlace, room_for};
use super::refusal::refuse_http2;
use crate::api::ServerLimits;
use crate::peers::{PeersInner, inbound};
use crate::server::Listeners;
use crate::server::grpc::health::Health;
use crate::server::http::{Allowed, Http};
use crate::server::identity::PeerIdentity;
use crate::server::limits::quota::{Full, Place, Quota};
use crate::server::limits::unread::Readers;
use crate::sync::{OnceAMinute, Phase, Stop};
use crate::wire::convert::refusal;
use crate::wire::pipeline_frame::is_framed;

/// Clients' connections in the queue to the gRPC server, at most.
pub(crate) const QUEUE_MAX: usize = 64;
/// Pause after a connection that could not be accepted.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// Takes accepted connections to those who serve them.
pub(crate) struct Acceptor {
    pub(crate) peers: Arc<PeersInner>,
    pub(crate) clients: mpsc::Sender<ClientStream>,
    pub(crate) http: Http,
    pub(crate) health: Health,
    pub(crate) readers: Arc<Readers>,
    pub(crate) stop: Stop,
    pub(crate) nodes: NodeAddresses,
    pub(crate) refusals: OnceAMinute,
}

/// Accepts connections until the server stops, and then ends those of peers.
pub(crate) async fn accept(listeners: Listeners, acceptor: Acceptor, limits: &ServerLimits) {
    let quota = Quota::new(limits.connections, limits.connections_per_address);
    let mut connections = JoinSet::new();
    let mut stopping = acceptor.stop.clone();
    let mut undecided = Undecided::new();
    let mut has_failed = false;
    let acceptor = Arc::new(acceptor);
    loop {
        tokio::select! {
            () = stopping.reached(Phase::Stopping) => break,
            (port, accepted) = next(&listeners) => match accepted {
                Ok((socket, from)) => {
                    has_failed = false;
                    let room = room_for(&socket);
                    let held = quota.enter(from.ip());
                    let is_ample = room == Room::Ample && held.is_ok();
                    let place = if is_ample { None } else { Some(undecided.admit().await) };
                    let acceptor = Arc::clone(&acceptor);
                    connections.spawn(async move { acceptor.route(place, socket, from, port, room, held).await });
                }
                Err(error) => {
                    // No file descriptor is free, or the other side has closed the connection already.
                    if !std::mem::replace(&mut has_failed, true) {
                        tracing::warn!(%error, "failed to accept a connection; retrying");
                    }
                    sleep(PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
    drop((listeners, acceptor));
    while connections.join_next().await.is_some() {}
}

/// The next connection at either port.
async fn next(Listeners { node, http }: &Listeners) -> (Port, io::Result<(TcpStream, SocketAddr)>) {
    let at_http = async {
        match http {
            Some(http) => http.accept().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        accepted = node.accept() => (Port::Node, accepted),
        accepted = at_http => (Port::Http, accepted),
    }
}

impl Acceptor {
    /// Serves a connection, or hands it to the gRPC server. Parameters are dropped from the last to the first, so the place is
    /// freed after the socket. `held` is the client's part of the limits, which a peer needs not.
    async fn route(
        &self,
        mut place: Option<UndecidedPlace>,
        socket: TcpStream,
        from: SocketAddr,
        port: Port,
        room: Room,
        held: Result<Place<IpAddr>, Full>,
    ) {
        let mut stop = self.stop.clone();
        let caller = tokio::select! {
            () = stop.reached(Phase::Stopping) => return,
            () = UndecidedPlace::is_needed(&mut place) => return,
            caller = identify(socket, from, port, &self.peers) => caller,
        };
        match caller {
            None => {}
            Some(Caller::Peer(socket)) => {
                drop((place, held));
                let _connected = self.nodes.enter(from.ip());
                inbound::serve(socket, Arc::clone(&self.peers), stop).await;
            }
            Some(Caller::EncryptedPeer(stream)) => {
                drop((place, held));
                let _connected = self.nodes.enter(from.ip());
                inbound::serve_encrypted(*stream, Arc::clone(&self.peers), stop).await;
            }
            Some(Caller::Client(client)) => tokio::select! {
                () = UndecidedPlace::is_needed(&mut place) => {}
                () = self.serve_client(client, from, port, room, held) => {}
            },
        }
    }

    /// Serves a client, hands it to the gRPC server, or refuses it.
    async fn serve_client(
        &self,
        client: Client,
        from: SocketAddr,
        port: Port,
        room: Room,
        held: Result<Place<IpAddr>, Full>,
    ) {
        let Client { stream, identity, is_http2, begun, objection } = client;
        // Without this option, small responses wait until the ones before are acknowledged.
        if stream.socket().set_nodelay(true).is_err() {
            return;
        }
        let is_framed = is_framed(&begun);
        // Nodes also open connections that look like clients'.
        let is_node = (is_http2 || is_framed) && (identity == PeerIdentity::Node || self.nodes.contains(from.ip()));
        let admitted = admit(&self.refusals, from.ip(), is_node, room, held).map_err(refusal);
        let (objection, held) = match admitted {
            Ok(held) => (objection, held),
            Err(why) => (objection.or(Some(why)), None),
        };
        let stream = ClientStream::new(stream, identity, self.readers.connect(from), held).begun(begun, is_http2);
        match (objection, is_http2) {
            (None, _) if is_framed && port == Port::Node => drop(self.clients.send(stream).await),
            // The client falls back to gRPC, which tells it the reason.
            _ if is_framed => {}
            (Some(why), true) => refuse_http2(stream, why, &self.http, &self.health, self.stop.clone()).await,
            (Some(why), false) => self.http.serve(stream, &Allowed::Health(why)).await,
            (None, false) if port == Port::Http => self.http.serve(stream, &Allowed::All).await,
            (None, false) => self.http.serve(stream, &Allowed::ByToken).await,
            // An error: the gRPC server has ended, and the connection with it.
            (None, true) => drop(self.clients.send(stream).await),
        }
    }
}

/// Accepts a client's connection, or says why not.
pub(crate) fn admit(
    refusals: &OnceAMinute,
    from: IpAddr,
    is_node: bool,
    room: Room,
    held: Result<Place<IpAddr>, Full>,
) -> Result<Option<Place<IpAddr>>, &'static str> {
    let (why, log) = match (room, held) {
        (Room::Ample, Ok(held)) => return Ok(Some(held)),
        (Room::Reserved, Ok(held)) if is_node => return Ok(Some(held)),
        (Room::Ample | Room::Reserved, Err(Full::Total)) if is_node => return Ok(None),
        (Room::Reserved | Room::Scarce, _) => (
            "the node has no file descriptors left for new clients; retry later or use another node",
            "rejecting new clients because the remaining file descriptors are reserved for storage and peers; close \
             some client connections or raise the limit (ulimit -n)",
        ),
        (_, Err(Full::Total)) => (
            "the node has reached its connection limit (limits.max_connections); retry later or use another node",
            "rejecting new clients because limits.max_connections has been reached",
        ),
        (_, Err(Full::Each)) => (
            "this client's IP address has reached the node's connection limit (limits.max_connections_per_address); \
             close some connections",
            "rejecting new connections from an address that has reached limits.max_connections_per_address",
        ),
    };
    if refusals.is_due() {
        tracing::warn!(%from, "{log}");
    }
    Err(why)
}
