//! The accept loop, and the limits on connections and file descriptors.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::caller::Accepted;
use super::descriptors::{Room, Undecided, room_for};
use super::socket::ListenSocket;
use super::{Listener, connection};
use crate::network::Incoming;
use crate::server::limits::quota::{Full, Place};
use crate::sync::{OnceAMinute, Phase};

/// The pause after a failed accept.
const PAUSE: Duration = Duration::from_millis(50);

/// Where a listener's connections come from.
pub(super) enum Source {
    Port(ListenSocket),
    Supplied(Incoming),
}

impl Source {
    /// A caller without an address gets the unspecified one, to which no limit per address applies. Cancel safe.
    async fn next(&mut self) -> io::Result<(Accepted, SocketAddr, Room)> {
        match self {
            Self::Port(port) => {
                let (socket, from) = port.accept().await?;
                let room = room_for(&socket);
                Ok((Accepted::Socket(socket), from, room))
            }
            Self::Supplied(streams) => {
                // Only a server that is being aborted is detached.
                let Some((stream, remote)) = streams.0.recv().await else { return std::future::pending().await };
                let from = remote.address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
                Ok((Accepted::Supplied(stream, remote), from, Room::Ample))
            }
        }
    }
}

/// Accepts connections until the server stops, then closes the socket and waits for the connections to end.
pub(super) async fn accept(mut source: Source, listener: Arc<Listener>) {
    let mut stop = listener.shared.stop.clone();
    let mut connections = JoinSet::new();
    let mut undecided = Undecided::new();
    let mut has_failed = false;
    loop {
        let accepted = tokio::select! {
            () = stop.reached(Phase::Stopping) => break,
            Some(_) = connections.join_next() => continue,
            accepted = source.next() => accepted,
        };
        match accepted {
            Ok((socket, mut from, room)) => {
                // On a dual-stack socket, an IPv4 client has an address such as ::ffff:10.0.0.1.
                from.set_ip(from.ip().to_canonical());
                has_failed = false;
                let (quota, ip) = (&listener.shared.connections, from.ip());
                let held = if ip.is_unspecified() { quota.enter_up_to(ip, usize::MAX) } else { quota.enter(ip) };
                let place = if room == Room::Ample && held.is_ok() { None } else { Some(undecided.admit().await) };
                connections.spawn(connection::serve(
                    Arc::clone(&listener),
                    place,
                    socket,
                    Arrival { from, room, held },
                ));
            }
            Err(error) => {
                // No file descriptor is free, or the other side has closed the connection already.
                if !std::mem::replace(&mut has_failed, true) {
                    tracing::warn!(%error, "failed to accept a connection; retrying");
                }
                sleep(PAUSE).await;
            }
        }
    }
    drop(source);
    tokio::select! {
        () = async { while connections.join_next().await.is_some() {} } => {}
        // The node's services fail their remaining requests in this phase, and need the connections to report that.
        () = stop.reached(Phase::Ending), if listener.peers().is_none() => {}
    }
    connections.shutdown().await;
}

/// A new connection's address, and the state of the limits when it was accepted.
pub(super) struct Arrival {
    pub(super) from: SocketAddr,
    room: Room,
    held: Result<Place<IpAddr>, Full>,
}

impl Arrival {
    /// Returns a client's share of the connection limits, or the reason to reject it. Nodes may use the reserve.
    pub(super) fn admit(self, is_node: bool, warnings: &OnceAMinute) -> Result<Option<Place<IpAddr>>, &'static str> {
        let (why, log) = match (self.room, self.held) {
            (Room::Ample, Ok(held)) => return Ok(Some(held)),
            (Room::Reserved, Ok(held)) if is_node => return Ok(Some(held)),
            (Room::Ample | Room::Reserved, Err(Full::Total)) if is_node => return Ok(None),
            (Room::Reserved | Room::Scarce, _) => (
                "the node has no file descriptors left for new clients; retry later or use another node",
                "rejecting new clients because the remaining file descriptors are reserved for storage and peers; \
                 close some client connections or raise the limit (ulimit -n)",
            ),
            (_, Err(Full::Total)) => (
                "the node has reached its connection limit (limits.max_connections); retry later or use another node",
                "rejecting new clients because limits.max_connections has been reached",
            ),
            (_, Err(Full::Each)) => (
                "this client's IP address has reached the node's connection limit \
                 (limits.max_connections_per_address); close some connections",
                "rejecting new connections from an address that has reached limits.max_connections_per_address",
            ),
        };
        if warnings.is_due() {
            tracing::warn!(from = %self.from.ip(), "{log}");
        }
        Err(why)
    }
}
