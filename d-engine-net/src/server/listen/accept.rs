//! The accept loop, and the limits on connections and file descriptors.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::descriptors::{Room, Undecided, room_for};
use super::{Listener, connection};
use crate::server::limits::quota::{Full, Place};
use crate::sync::{OnceAMinute, Phase};

/// The pause after a failed accept.
const PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections until the server stops, then closes the socket and waits for the connections to end.
pub(super) async fn accept(socket: TcpListener, listener: Arc<Listener>) {
    let mut stop = listener.shared.stop.clone();
    let mut connections = JoinSet::new();
    let mut undecided = Undecided::new();
    let mut has_failed = false;
    loop {
        let accepted = tokio::select! {
            () = stop.reached(Phase::Stopping) => break,
            Some(_) = connections.join_next() => continue,
            accepted = socket.accept() => accepted,
        };
        match accepted {
            Ok((socket, mut from)) => {
                // On a dual-stack socket, an IPv4 client has an address such as ::ffff:10.0.0.1.
                from.set_ip(from.ip().to_canonical());
                has_failed = false;
                let (room, held) = (room_for(&socket), listener.shared.connections.enter(from.ip()));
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
    drop(socket);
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
