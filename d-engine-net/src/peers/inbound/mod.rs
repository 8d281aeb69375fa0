//! A connection that another node has opened to send its messages.
//!
//! One task reads the frames and hands their messages to the node, whose event loop may run on that task.

mod claims;
mod keep_alive;
mod reader;
mod rivals;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::PeersInner;
use crate::api::DuplicateReport;
use crate::sync::{Phase, Stop, lock};
use crate::tls::Encrypted;
use crate::traffic::Counted;
use crate::wire::convert::{Malformed, hello_from_wire};
use crate::wire::frame::{
    FrameReader, PREAMBLE, ReadError, prepare, put_frame, read_greeting, read_preamble, send_last,
};
use crate::wire::v1::peer_frame::Frame;
use crate::wire::{Hello, v1};
pub(crate) use claims::Claims;
use claims::{Claim, Claimed};
use reader::Reader;
pub(crate) use rivals::Alarms;
use rivals::{ALARM_LINGER, Winner};

/// Time for a peer's Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a peer's messages are not accepted.
#[derive(Debug)]
struct Refused {
    why: String,
    /// Set if another running process has the peer's data directory.
    duplicate: Option<DuplicateReport>,
    /// The peer has lost the identity for good, and must not connect again.
    must_stop: bool,
}

impl Refused {
    fn because(why: impl Into<String>) -> Self {
        Self { why: why.into(), duplicate: None, must_stop: false }
    }
}

impl From<Malformed> for Refused {
    fn from(malformed: Malformed) -> Self {
        Self::because(malformed.to_string())
    }
}

/// Serves a plain connection whose first byte is that of [`PREAMBLE`], until either side ends it.
pub(crate) async fn serve(socket: TcpStream, peers: Arc<PeersInner>, stop: Stop) {
    if prepare(&socket).is_ok() {
        let (reader, writer) = socket.into_split();
        serve_halves(reader, writer, peers, stop).await;
    }
}

/// [`serve`] after a TLS handshake in which the peer has shown a node's certificate.
pub(crate) async fn serve_encrypted(stream: Encrypted, peers: Arc<PeersInner>, stop: Stop) {
    if prepare(stream.get_ref().0.get_ref()).is_ok() {
        let (reader, writer) = tokio::io::split(stream);
        serve_halves(reader, writer, peers, stop).await;
    }
}

/// Refuses a connection of a peer with its cause.
pub(crate) async fn refuse(stream: impl AsyncRead + AsyncWrite, why: &str) {
    let mut bytes = PREAMBLE.to_vec();
    put_frame(&mut bytes, Frame::Refusal(v1::Refusal { why: why.to_owned(), ..Default::default() }));
    let (reader, writer) = tokio::io::split(stream);
    send_last(reader, writer, &bytes).await;
}

/// [`serve`] for any stream whose other end may act as a node.
pub(crate) async fn serve_halves<R, W>(mut reader: R, mut writer: W, peers: Arc<PeersInner>, stop: Stop)
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut inbound = Inbound { hello: peers.hello.clone(), peers, stop };
    // What precedes the next frame.
    let mut bytes = PREAMBLE.to_vec();
    let accepted = match inbound.greet(&mut reader).await {
        Ok(wire) => inbound.accept(&wire, &mut reader, &mut writer, &mut bytes).await,
        Err(refused) => Err(refused),
    };
    match accepted {
        Ok((answer, remote, claim)) => {
            put_frame(&mut bytes, Frame::Hello(answer));
            if writer.write_all(&bytes).await.is_ok() && writer.flush().await.is_ok() {
                inbound.receive(reader, writer, remote, claim).await;
            }
        }
        Err(Some(refused)) => inbound.refuse(refused, reader, writer, bytes).await,
        Err(None) => {}
    }
}

struct Inbound {
    hello: watch::Receiver<Hello>,
    peers: Arc<PeersInner>,
    stop: Stop,
}

impl Inbound {
    /// Reads the peer's Hello. `Err(None)` means that the connection has ended.
    async fn greet(&mut self, reader: &mut (impl AsyncRead + Unpin)) -> Result<v1::Hello, Option<Refused>> {
        let refused = |why: &str| Some(Refused::because(why));
        let first = async {
            read_preamble(reader).await?;
            read_greeting(reader).await
        };
        let first = tokio::select! {
            () = self.stop.reached(Phase::Stopping) => return Err(refused("this node is shutting down")),
            first = timeout(HELLO_TIMEOUT, first) => first,
        };
        match first {
            Ok(Ok(Some(Frame::Hello(hello)))) => Ok(hello),
            Ok(Ok(_)) => Err(refused("the first frame from the peer is not a Hello message")),
            Ok(Err(error @ ReadError::Malformed(_))) => Err(Some(Refused::because(error.to_string()))),
            Ok(Err(ReadError::Broken(_))) => Err(None),
            Err(_) => Err(refused("a peer connected but did not send a Hello message")),
        }
    }

    /// Claims the peer's id, and returns this node's Hello and the peer's. Sends and clears `unsent` if it has to ping the peer.
    async fn accept(
        &mut self,
        wire: &v1::Hello,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
        unsent: &mut Vec<u8>,
    ) -> Result<(v1::Hello, Hello, Claim), Option<Refused>> {
        let (local, hello) = self.check(wire)?;
        let mut beaten = None;
        let claim = loop {
            let holder = match Claims::claim(&self.peers, &hello, wire, beaten)? {
                Claimed::Won(claim) => break claim,
                Claimed::Contested(holder) => holder,
            };
            writer.write_all(&std::mem::take(unsent)).await.map_err(|_| None)?;
            beaten = match rivals::contest(&self.peers, &holder, &hello, reader, writer).await {
                Winner::Newcomer(refusal) => Some((holder, refusal)),
                Winner::Holder(refusal) => return Err(refusal),
            };
        };
        claim.holder.greet(|| {
            self.peers.greeted_by(&hello);
            if wire.membership_index > self.peers.successors_above(hello.node) {
                self.peers.prefer(hello.node);
            }
        });
        self.peers.heard_from(&hello);
        Ok((self.peers.first_hello(&local, hello.node), hello, claim))
    }

    /// Checks that the two nodes belong together, and returns this node's Hello and the peer's.
    fn check(&mut self, wire: &v1::Hello) -> Result<(Hello, Hello), Refused> {
        let hello = hello_from_wire(wire)?;
        let local = self.hello.borrow_and_update().clone();
        self.peers.foreign.note(&hello, wire.to, &local);
        if let Some(why) = hello.objection(&local).or_else(|| self.peers.objection_to_names(local.node, wire)) {
            return Err(Refused::because(why));
        }
        if wire.to != 0 && wire.to != local.node {
            let (node, to, here) = (hello.node, wire.to, local.node);
            return Err(Refused::because(format!("node {node} tried to connect to node {to} but reached node {here}")));
        }
        Ok((local, hello))
    }

    /// Sends `bytes` and the refusal. The alarm for a duplicate lasts for as long as that process keeps the connection open.
    async fn refuse(
        mut self,
        Refused { why, duplicate, must_stop }: Refused,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
        mut bytes: Vec<u8>,
    ) {
        put_frame(&mut bytes, Frame::Refusal(v1::Refusal { why: why.clone(), is_duplicate: must_stop }));
        let Some(duplicate) = duplicate else {
            self.peers.rejections.warn(&why);
            return send_last(reader, writer, &bytes).await;
        };
        let mut closed = std::pin::pin!(async {
            writer.write_all(&bytes).await?;
            writer.flush().await?;
            tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
        });
        loop {
            self.peers.alarms.raise(&duplicate);
            tokio::select! {
                _ = &mut closed => return,
                () = self.stop.reached(Phase::Stopping) => return,
                () = tokio::time::sleep(ALARM_LINGER / 3) => {}
            }
        }
    }

    /// Hands messages to the node until the connection ends or is refused.
    async fn receive(
        mut self,
        reader: impl AsyncRead + Unpin,
        mut answers: impl AsyncWrite + Unpin,
        remote: Hello,
        claim: Claim,
    ) {
        let traffic = self.peers.traffic.peer(remote.node);
        let mut frames = FrameReader::new(Counted::new(reader, Arc::clone(&traffic)));
        let remote = Mutex::new(remote);
        let mut reader = Reader::new(&self.peers, &claim.holder, &remote, self.hello.clone());
        let stop = self.stop.clone();
        // Frames that are read afterwards are dropped.
        let is_over = || self.peers.is_stopped() || stop.is_stopping() || !claim.holds();
        let refused = tokio::select! {
            refused = reader.run(&mut frames, is_over) => refused,
            () = self.stop.reached(Phase::Stopping) => None,
            () = self.peers.stopped() => None,
            () = claim.ousted() => None,
            () = rivals::send_pings(&claim.holder, &mut answers) => None,
            () = keep_alive::until_silent(&claim.holder, &traffic), if self.peers.network.get().is_some() => None,
            refused = disagreement(&mut self.hello, &remote) => Some(refused),
        };
        if let Some(refused) = claim.release().or(refused) {
            self.refuse(refused, frames.into_inner(), answers, Vec::new()).await;
        }
    }
}

/// Completes when this node's Hello has changed so that the two no longer belong together.
async fn disagreement(hello: &mut watch::Receiver<Hello>, remote: &Mutex<Hello>) -> Refused {
    loop {
        if hello.changed().await.is_err() {
            // The node is shutting down.
            return std::future::pending().await;
        }
        let local = hello.borrow_and_update();
        if let Some(why) = lock(remote).objection(&local) {
            return Refused::because(why);
        }
    }
}
