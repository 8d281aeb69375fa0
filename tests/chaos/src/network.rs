//! The network between the nodes: a TCP proxy at the address that each node advertises, and one for its clients.
//!
//! While a direction is cut, its bytes are held back; they arrive once it is healed: late, in order, none lost, as with TCP.
//! Cutting one direction alone is a one-way partition. Unlike a firewall this needs no privileges. The node that opened a
//! connection is found by its socket, in /proc.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

/// A node's id; 0 is this process with its clients.
pub(crate) type Id = u64;
/// Directions that are cut: (from, to).
pub(crate) type Cuts = BTreeSet<(Id, Id)>;

pub(crate) struct Network {
    cuts: Arc<watch::Sender<Cuts>>,
    pids: Arc<Mutex<Vec<(Id, u32)>>>,
    proxies: JoinSet<()>,
}

impl Network {
    pub(crate) fn new() -> Self {
        Self { cuts: Arc::new(watch::Sender::new(Cuts::new())), pids: Arc::default(), proxies: JoinSet::new() }
    }

    /// Cuts these directions and heals all others.
    pub(crate) fn cut(&self, cuts: Cuts) {
        self.cuts.send_replace(cuts);
    }

    /// Sets the process of a node, by which its connections are recognized.
    pub(crate) fn runs_as(&self, node: Id, pid: u32) {
        let mut pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner);
        pids.retain(|(other, _)| *other != node);
        pids.push((node, pid));
    }

    /// Forwards connections to `port` to node `to`, which listens on `address`, until the handle is aborted.
    pub(crate) async fn forward(&mut self, port: u16, to: Id, address: String) -> io::Result<AbortHandle> {
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        let (cuts, pids) = (Arc::clone(&self.cuts), Arc::clone(&self.pids));
        Ok(self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, peer)) = listener.accept().await {
                let known = pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
                let from = node_of(peer, &known);
                connections.spawn(proxy(stream, from, to, address.clone(), cuts.subscribe()));
                while connections.try_join_next().is_some() {}
            }
        }))
    }
}

/// The node whose process has the socket with this address open; 0 if none has.
fn node_of(peer: SocketAddr, pids: &[(Id, u32)]) -> Id {
    let table = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let Some(inode) = inode_of(peer, &table) else { return 0 };
    let socket = format!("socket:[{inode}]");
    let holds = |pid: u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.filter_map(|file| fs::read_link(file.path()).ok()).any(|target| target.to_string_lossy() == socket)
    };
    pids.iter().find(|(_, pid)| holds(*pid)).map_or(0, |(node, _)| *node)
}

/// The inode of the socket that is bound to `address`, in the text of /proc/net/tcp.
fn inode_of(address: SocketAddr, table: &str) -> Option<&str> {
    let SocketAddr::V4(address) = address else { return None };
    let wanted = format!("{:08X}:{:04X}", u32::from_le_bytes(address.ip().octets()), address.port());
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        (fields.next()? == wanted).then(|| fields.nth(7)).flatten()
    })
}

async fn proxy(client: TcpStream, from: Id, to: Id, address: String, cuts: watch::Receiver<Cuts>) {
    let Ok(server) = TcpStream::connect(address).await else { return };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (client_read, client_write) = client.into_split();
    let (server_read, server_write) = server.into_split();
    // Neither nodes nor clients use a connection that is closed in one direction.
    tokio::select! {
        () = copy(client_read, server_write, (from, to), cuts.clone()) => {}
        () = copy(server_read, client_write, (to, from), cuts) => {}
    }
}

async fn copy(mut read: OwnedReadHalf, mut write: OwnedWriteHalf, way: (Id, Id), mut cuts: watch::Receiver<Cuts>) {
    let mut bytes = vec![0; 64 << 10];
    loop {
        let Ok(len) = read.read(&mut bytes).await else { return };
        if len == 0 || cuts.wait_for(|cuts| !cuts.contains(&way)).await.is_err() {
            return;
        }
        if write.write_all(&bytes[..len]).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_of_an_address_is_found() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   0: \
                     0100007F:1F90 0100007F:A3C1 01 00000000:00000000 00:00000000 00000000     0        0 4711 1 0 20";
        assert_eq!(inode_of("127.0.0.1:8080".parse().unwrap(), table), Some("4711"));
        assert_eq!(inode_of("127.0.0.1:8081".parse().unwrap(), table), None);
    }

    #[tokio::test]
    async fn bytes_of_a_cut_direction_arrive_once_it_is_healed() {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        let mut network = Network::new();
        network.forward(free, 1, node.local_addr().unwrap().to_string()).await.unwrap();
        let mut client = TcpStream::connect(("127.0.0.1", free)).await.unwrap();
        let (mut served, _) = node.accept().await.unwrap();
        network.cut(Cuts::from([(0, 1)]));
        client.write_all(b"late").await.unwrap();
        served.write_all(b"early").await.unwrap();
        let mut early = [0; 5];
        client.read_exact(&mut early).await.unwrap();
        assert_eq!(&early, b"early");
        let mut late = [0; 4];
        let waited = tokio::time::timeout(std::time::Duration::from_millis(50), served.read_exact(&mut late)).await;
        assert!(waited.is_err(), "it is cut");
        network.cut(Cuts::new());
        served.read_exact(&mut late).await.unwrap();
        assert_eq!(&late, b"late");
    }
}
