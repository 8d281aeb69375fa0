//! Reads a peer's frames and hands their messages to the node.

use std::sync::{Arc, Mutex};

use d_engine_raft::Message;
use tokio::io::AsyncRead;
use tokio::sync::watch;

use super::Refused;
use super::claims::Holder;
use super::rivals::Pong;
use crate::peers::{PeerEvent, PeersInner};
use crate::sync::lock;
use crate::wire::convert::{hello_from_wire, message_from_wire};
use crate::wire::frame::{FrameReader, ReadError};
use crate::wire::v1::peer_frame::Frame;
use crate::wire::{Hello, v1};

/// Messages that are handed to the node together, at most.
const TOGETHER_MAX: usize = 1024;

pub(super) struct Reader<'a> {
    peers: &'a Arc<PeersInner>,
    holder: &'a Holder,
    /// The peer's Hello; node and incarnation never change.
    remote: &'a Mutex<Hello>,
    /// This node's Hello.
    hello: watch::Receiver<Hello>,
    from: u64,
    incarnation: u128,
    messages: Vec<Message>,
}

impl<'a> Reader<'a> {
    /// `remote` is compatible with the present value of `hello`.
    pub(super) fn new(
        peers: &'a Arc<PeersInner>,
        holder: &'a Holder,
        remote: &'a Mutex<Hello>,
        hello: watch::Receiver<Hello>,
    ) -> Self {
        let (from, incarnation) = {
            let remote = lock(remote);
            (remote.node, remote.incarnation)
        };
        Self { peers, holder, remote, hello, from, incarnation, messages: Vec::new() }
    }

    /// Hands messages on until the connection ends, `is_over` returns true, or the peer must be refused.
    pub(super) async fn run<R: AsyncRead + Unpin>(
        &mut self,
        frames: &mut FrameReader<R>,
        is_over: impl Fn() -> bool,
    ) -> Option<Refused> {
        let (peers, from) = (self.peers, self.from);
        let on_progress = || {
            if let Some(report) = peers.on_progress.get().filter(|_| !is_over()) {
                report(from);
            }
        };
        loop {
            let outcome = match frames.read(&on_progress).await {
                Ok(_) if is_over() => return None,
                Ok(frame) => self.check().and_then(|()| self.take(frame, frames.has_frame())),
                Err(ReadError::Malformed(why)) => {
                    self.pass_on();
                    Err(Refused::because(format!("malformed frame: {why}")))
                }
                Err(ReadError::Broken(error)) => {
                    tracing::debug!(from = self.from, %error, "peer connection closed");
                    self.pass_on();
                    return None;
                }
            };
            if let Err(refused) = outcome {
                return Some(refused);
            }
        }
    }

    /// This node's Hello may have changed since the last frame.
    fn check(&mut self) -> Result<(), Refused> {
        if !self.hello.has_changed().unwrap_or(false) {
            return Ok(());
        }
        let objection = lock(self.remote).objection(&self.hello.borrow_and_update());
        objection.map_or(Ok(()), |why| Err(Refused::because(why)))
    }

    fn take(&mut self, frame: Option<Frame>, is_another_there: bool) -> Result<(), Refused> {
        match frame {
            Some(Frame::Messages(batch)) => {
                let outcome = self.gather(batch);
                if outcome.is_err() || self.messages.len() >= TOGETHER_MAX || !is_another_there {
                    // Also after an error: the messages before a malformed one are valid.
                    self.pass_on();
                }
                outcome
            }
            Some(Frame::Hello(wire)) => {
                self.pass_on();
                self.greet_again(hello_from_wire(&wire)?)
            }
            Some(Frame::Pong(pong)) => {
                self.pass_on();
                self.holder.pong.send_replace(Some(Pong::received(pong)));
                Ok(())
            }
            Some(Frame::Refusal(_) | Frame::Ping(_)) | None => {
                if !is_another_there {
                    self.pass_on();
                }
                Ok(())
            }
        }
    }

    fn gather(&mut self, batch: v1::MessageBatch) -> Result<(), Refused> {
        for message in batch.messages {
            match message_from_wire(message, self.incarnation)? {
                Some(message) => self.messages.push(message),
                None => tracing::debug!(from = self.from, "dropped a message of an unknown type"),
            }
        }
        Ok(())
    }

    fn pass_on(&mut self) {
        let messages = std::mem::take(&mut self.messages);
        if !messages.is_empty() {
            (self.peers.sink)(PeerEvent::Messages { from: self.from, messages });
        }
    }

    /// The peer has repeated its Hello, because something in it has changed.
    fn greet_again(&mut self, hello: Hello) -> Result<(), Refused> {
        if (hello.node, hello.incarnation) != (self.from, self.incarnation) {
            return Err(Refused::because(format!("node {} changed its identity on an open connection", self.from)));
        }
        *lock(self.remote) = hello.clone();
        self.holder.greet(|| self.peers.greeted_by(&hello));
        let objection = hello.objection(&self.peers.hello.borrow());
        objection.map_or(Ok(()), |why| Err(Refused::because(why)))
    }
}
