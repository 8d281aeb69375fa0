//! Finds out who has connected, and for what: a peer for its messages, or a client for gRPC, plain frames or HTTP/1.1; with
//! TLS or without.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Status;

use crate::peers::{PeersInner, inbound};
use crate::server::identity::PeerIdentity;
use crate::tls::{self, Encrypted, NodeTls, Purpose, Secured, Stream, Unsecured};
use crate::wire::convert::lasting_refusal;
use crate::wire::frame::{PREAMBLE, send_last};

/// Time for the first byte, which tells peers from clients: in all protocols the side that dials sends first.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(10);
/// Begins every connection of HTTP/2, and no request of HTTP/1.1.
const HTTP2: &[u8] = b"PRI ";
/// Bytes of the whole preface of HTTP/2.
const HTTP2_LEN: usize = 24;

/// The port at which somebody has connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// Of the node: for peers, gRPC and HTTP/1.1.
    Node,
    /// For HTTP/1.1 alone, without certificate and token.
    Http,
}

/// Who has connected.
pub(crate) enum Caller {
    Peer(TcpStream),
    EncryptedPeer(Box<Encrypted>),
    Client(Client),
}

/// A client.
pub(crate) struct Client {
    pub(crate) stream: Stream,
    pub(crate) identity: PeerIdentity,
    pub(crate) is_http2: bool,
    /// What was read of its first request.
    pub(crate) begun: Vec<u8>,
    /// Why it gets no answer but to whether the node is well.
    pub(crate) objection: Option<Status>,
}

/// Waits for the first bytes, and for the handshake if they begin one. `None`: the connection has ended, or it is refused and has
/// been told why.
pub(crate) async fn identify(socket: TcpStream, from: SocketAddr, port: Port, peers: &PeersInner) -> Option<Caller> {
    const PLAIN: &str = "this node requires TLS; specify the CA that signed its certificate (--tls-ca)";
    const PLAIN_PEER: &str = "this node requires TLS; start the connecting node with a certificate (--tls-cert)";
    const NO_GRPC: &str = "this port (http.listen) serves only HTTP/1.1; use node.listen for gRPC";
    let first = first_byte(&socket).await?;
    let needs_tls = port == Port::Node && peers.tls.as_ref().is_some_and(NodeTls::is_required);
    match (port, first) {
        (Port::Node, tls::HANDSHAKE) => return handshake(socket, from, peers).await,
        (Port::Http, tls::HANDSHAKE) => return refuse_handshake(socket).await,
        (Port::Node, byte) if byte == PREAMBLE[0] && needs_tls => {
            peers.warn_once(&format!("a node at {} connected without TLS, but tls.mode is \"required\"", from.ip()));
            inbound::refuse(socket, PLAIN_PEER).await;
            return None;
        }
        (Port::Node, byte) if byte == PREAMBLE[0] => return Some(Caller::Peer(socket)),
        _ => {}
    }
    let mut client = client(Stream::Plain(socket), PeerIdentity::Plain).await?;
    client.objection = match port {
        Port::Node if needs_tls => Some(lasting_refusal(PLAIN)),
        Port::Http if client.is_http2 => Some(lasting_refusal(NO_GRPC)),
        _ => None,
    };
    Some(Caller::Client(client))
}

/// Waits for the first byte, and leaves it to be read.
pub(crate) async fn first_byte(socket: &TcpStream) -> Option<u8> {
    let mut first = [0];
    let peeked = timeout(FIRST_BYTE_TIMEOUT, socket.peek(&mut first)).await;
    matches!(peeked, Ok(Ok(1))).then_some(first[0])
}

async fn handshake(socket: TcpStream, from: SocketAddr, peers: &PeersInner) -> Option<Caller> {
    const NAMELESS: &str =
        "this node requires a client certificate; specify a certificate and its key (--tls-cert and --tls-key)";
    let from = from.ip();
    let Some(tls) = &peers.tls else {
        peers.warn_once(&format!("{from} attempted a TLS connection, but this node has no certificate (--tls-cert)"));
        return refuse_handshake(socket).await;
    };
    // Without this option, small responses wait until the ones before are acknowledged.
    socket.set_nodelay(true).ok()?;
    let Secured { purpose, stream, lacks_certificate } = match tls.accept(socket).await {
        Ok(secured) => secured,
        Err(Unsecured { why, socket }) => {
            peers.warn_once(&format!("TLS handshake with {from} failed: {why}"));
            let (reader, writer) = tokio::io::split(socket?);
            send_last(reader, writer, &[]).await;
            return None;
        }
    };
    let identity = match purpose {
        Purpose::Peer => return Some(Caller::EncryptedPeer(Box::new(stream))),
        Purpose::NodeCall => PeerIdentity::Node,
        Purpose::Client => PeerIdentity::Client,
    };
    let client = client(Stream::Tls(Box::new(stream)), identity).await?;
    let objection = lacks_certificate.then(|| lasting_refusal(NAMELESS));
    Some(Caller::Client(Client { objection, ..client }))
}

/// Says that there is no TLS here.
pub(crate) async fn refuse_handshake(socket: TcpStream) -> Option<Caller> {
    let (reader, writer) = socket.into_split();
    send_last(reader, writer, &tls::NO_TLS_HERE).await;
    None
}

/// Reads enough to tell the versions of HTTP apart.
pub(crate) async fn client(mut stream: Stream, identity: PeerIdentity) -> Option<Client> {
    let mut begun = Vec::with_capacity(HTTP2_LEN);
    let read = async {
        while begun.len() < HTTP2.len() && HTTP2.starts_with(&begun) {
            if stream.read_buf(&mut begun).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok::<_, io::Error>(())
    };
    timeout(FIRST_BYTE_TIMEOUT, read).await.ok()?.ok()?;
    let is_http2 = begun.starts_with(HTTP2);
    Some(Client { stream, identity, is_http2, begun, objection: None })
}
