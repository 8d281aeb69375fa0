//! The network between the nodes: a TCP proxy at the address that each node advertises, and one for its clients.
//!
//! While a direction is cut, its bytes are held back; they arrive once it is healed: late, in order, none lost, as with TCP.
//! Cutting one direction alone is a one-way partition. A narrow direction limits the bandwidth of each connection. Unlike a firewall
//! this needs no privileges. The node that opened a connection is found by its socket, in /proc, or by its source address if each
//! node has its own.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use d_engine_harness::processes::socket_owner;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::sleep;

/// A node's id; 0 is this process with its clients.
pub(crate) type Id = u64;
/// Directions of links: (from, to).
pub(crate) type Cuts = BTreeSet<(Id, Id)>;

/// The bandwidth of a narrow direction: 1 Mbit/s.
const NARROW_BYTES_PER_S: u32 = 125_000;
/// A narrow direction passes bytes on in pieces of this size.
const PIECE_LEN: usize = 4 << 10;

#[derive(Default)]
struct Links {
    cut: Cuts,
    narrow: Cuts,
    traffic: Traffic,
}

/// The bytes that each node has received from the others.
#[derive(Clone, Default)]
pub(crate) struct Traffic(Arc<Mutex<BTreeMap<Id, u64>>>);

impl Traffic {
    pub(crate) fn received_by(&self, node: Id) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&node).copied().unwrap_or(0)
    }

    fn count(&self, (from, to): (Id, Id), bytes: usize) {
        if from != 0 {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(to).or_default() += bytes as u64;
        }
    }
}

pub(crate) struct Network {
    links: Arc<watch::Sender<Links>>,
    pids: Arc<Mutex<Vec<(Id, u32)>>>,
    proxies: JoinSet<()>,
}

impl Network {
    pub(crate) fn new() -> Self {
        Self { links: Arc::default(), pids: Arc::default(), proxies: JoinSet::new() }
    }

    /// Cuts these directions and heals all others.
    pub(crate) fn cut(&self, cuts: Cuts) {
        self.links.send_modify(|links| links.cut = cuts);
    }

    /// Limits the bandwidth of these directions and restores that of all others.
    pub(crate) fn narrow(&self, narrow: Cuts) {
        self.links.send_modify(|links| links.narrow = narrow);
    }

    pub(crate) fn traffic(&self) -> Traffic {
        self.links.borrow().traffic.clone()
    }

    /// Sets the process of a node, by which its connections are recognized.
    pub(crate) fn runs_as(&self, node: Id, pid: u32) {
        let mut pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner);
        pids.retain(|(other, _)| *other != node);
        pids.push((node, pid));
    }

    /// Forwards connections to `port` to node `to`, which listens on `address`, until the handle is aborted.
    pub(crate) async fn forward(
        &mut self,
        port: u16,
        callers: Callers,
        to: Id,
        address: String,
    ) -> io::Result<AbortHandle> {
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        let (links, pids) = (Arc::clone(&self.links), Arc::clone(&self.pids));
        Ok(self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            // This loop waits for nothing else. With a backlog, callers would time out and reconnect faster than it is cleared.
            while let Ok((stream, _)) = listener.accept().await {
                let candidates = match callers {
                    Callers::Clients => Vec::new(),
                    Callers::Any => pids.lock().unwrap_or_else(PoisonError::into_inner).clone(),
                };
                connections.spawn(proxy(stream, candidates, to, address.clone(), links.subscribe()));
                while connections.try_join_next().is_some() {}
            }
        }))
    }

    /// Forwards connections to `port` at the [address of machine](machine_address) `to`, whose node listens on `address`. Nodes
    /// must connect from the addresses of their machines.
    pub(crate) async fn forward_to_machine(&mut self, port: u16, to: Id, address: String) -> io::Result<()> {
        let (listener, links) = (TcpListener::bind((machine_address(to), port)).await?, Arc::clone(&self.links));
        self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, source)) = listener.accept().await {
                let from = match source.ip() {
                    IpAddr::V4(ip) if ip == machine_address(ip.octets()[3].into()) => ip.octets()[3].into(),
                    _ => 0,
                };
                let (address, links) = (address.clone(), links.subscribe());
                connections.spawn(async move {
                    if let Ok(server) = TcpStream::connect(address).await {
                        relay(client, server, (from, to), links).await;
                    }
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(())
    }
}

/// A loopback address of its own for each machine. `shim.c` knows these too.
pub(crate) fn machine_address(machine: Id) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, machine as u8)
}

/// Who connects to a proxy.
#[derive(Clone, Copy)]
pub(crate) enum Callers {
    Clients,
    Any,
}

/// Returns the node among `candidates` that opened `client`, or 0. On a busy machine, the lookup is slow.
async fn caller(client: &TcpStream, candidates: Vec<(Id, u32)>) -> Option<Id> {
    if candidates.is_empty() {
        return Some(0);
    }
    let peer = client.peer_addr().ok()?;
    let lookup = spawn_blocking(move || {
        let owner = socket_owner(peer, candidates.iter().map(|(_, pid)| *pid));
        candidates.iter().find(|(_, pid)| owner == Some(*pid)).map_or(0, |(node, _)| *node)
    });
    lookup.await.ok()
}

async fn proxy(client: TcpStream, candidates: Vec<(Id, u32)>, to: Id, address: String, links: watch::Receiver<Links>) {
    // Connecting first saves the lookup for the many attempts to reach a node that is down.
    let Ok(server) = TcpStream::connect(address).await else { return };
    let Some(from) = caller(&client, candidates).await else { return };
    relay(client, server, (from, to), links).await;
}

async fn relay(client: TcpStream, server: TcpStream, (from, to): (Id, Id), links: watch::Receiver<Links>) {
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (client_read, client_write) = client.into_split();
    let (server_read, server_write) = server.into_split();
    // Neither nodes nor clients use a connection that is closed in one direction.
    tokio::select! {
        () = copy(client_read, server_write, (from, to), links.clone()) => {}
        () = copy(server_read, client_write, (to, from), links) => {}
    }
}

async fn copy(mut read: OwnedReadHalf, mut write: OwnedWriteHalf, way: (Id, Id), mut links: watch::Receiver<Links>) {
    let mut bytes = vec![0; 64 << 10];
    while let Ok(len @ 1..) = read.read(&mut bytes).await {
        if links.wait_for(|links| !links.cut.contains(&way)).await.is_err() {
            return;
        }
        links.borrow().traffic.count(way, len);
        let is_narrow = links.borrow().narrow.contains(&way);
        for piece in bytes[..len].chunks(if is_narrow { PIECE_LEN } else { len }) {
            if is_narrow {
                sleep(Duration::from_secs(1) * piece.len() as u32 / NARROW_BYTES_PER_S).await;
            }
            if write.write_all(piece).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A network with a client's connection to node 1, and both ends of that connection.
    async fn connected() -> (Network, TcpStream, TcpStream) {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        let mut network = Network::new();
        network.forward(free, Callers::Any, 1, node.local_addr().unwrap().to_string()).await.unwrap();
        let client = TcpStream::connect(("127.0.0.1", free)).await.unwrap();
        (network, client, node.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_narrow_direction_delivers_everything_no_faster_than_its_bandwidth() {
        let (network, mut client, mut served) = connected().await;
        network.narrow(Cuts::from([(0, 1)]));
        let sent: Vec<u8> = (0..NARROW_BYTES_PER_S / 5).map(|place| place as u8).collect();
        let (mut received, started) = (vec![0; sent.len()], std::time::Instant::now());
        tokio::try_join!(client.write_all(&sent), served.read_exact(&mut received)).unwrap();
        assert!(received == sent && started.elapsed() >= Duration::from_millis(200));
    }

    #[tokio::test]
    async fn bytes_of_a_cut_direction_arrive_once_it_is_healed() {
        let (network, mut client, mut served) = connected().await;
        network.cut(Cuts::from([(0, 1)]));
        client.write_all(b"late").await.unwrap();
        served.write_all(b"early").await.unwrap();
        let mut early = [0; 5];
        client.read_exact(&mut early).await.unwrap();
        assert_eq!(&early, b"early");
        let mut late = [0; 4];
        let waited = tokio::time::timeout(Duration::from_millis(50), served.read_exact(&mut late)).await;
        assert!(waited.is_err(), "it is cut");
        network.cut(Cuts::new());
        served.read_exact(&mut late).await.unwrap();
        assert_eq!(&late, b"late");
    }
}
