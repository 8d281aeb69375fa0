//! HTTP/2 by hand: frames that no library would send, on connections that stay alive for as long as they answer pings.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_LEN: usize = 9;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;

const ACK: u8 = 1;
pub(crate) const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    let mut bytes = vec![len[1], len[2], len[3], kind, flags];
    bytes.extend_from_slice(&stream.to_be_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

/// The first frame of a gRPC call to `path`, such as `/d_engine.v1.Kv/Get`.
pub(crate) fn call(stream: u32, path: &str) -> Vec<u8> {
    // `:method POST` and `:scheme http`, which HPACK knows; then names that it knows, and one that it does not.
    let mut block = vec![0x83, 0x86];
    let known: [(&[u8], &str); 3] = [(&[0x04], path), (&[0x01], "node"), (&[0x0f, 0x10], "application/grpc")];
    for (name, value) in known {
        block.extend_from_slice(name);
        block.push(value.len() as u8);
        block.extend_from_slice(value.as_bytes());
    }
    block.extend_from_slice(b"\x00\x02te\x08trailers");
    frame(HEADERS, END_HEADERS, stream, &block)
}

/// A message as gRPC frames it.
pub(crate) fn message(message: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend_from_slice(&u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes());
    bytes.extend_from_slice(message);
    bytes
}

/// A whole unary call.
pub(crate) fn unary(stream: u32, path: &str, request: &[u8]) -> Vec<u8> {
    [call(stream, path), frame(DATA, END_STREAM, stream, &message(request))].concat()
}

/// A connection that has said hello.
pub(crate) struct Http2 {
    pub(crate) socket: TcpStream,
    received: Vec<u8>,
}

impl Http2 {
    /// `window`: bytes that the node may send on each stream, or HTTP/2's own default.
    pub(crate) async fn open(address: SocketAddr, window: Option<u32>) -> io::Result<Self> {
        const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
        let mut socket = TcpStream::connect(address).await?;
        let setting = window.map(|window| [&INITIAL_WINDOW_SIZE[..], &window.to_be_bytes()].concat());
        let settings = frame(SETTINGS, 0, 0, &setting.unwrap_or_default());
        socket.write_all(&[PREFACE, &settings].concat()).await?;
        Ok(Self { socket, received: Vec::new() })
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.write_all(bytes).await
    }

    /// Reads what comes, and answers settings and pings, for this time.
    ///
    /// # Errors
    /// The node has ended the connection.
    pub(crate) async fn live(&mut self, time: Duration) -> io::Result<()> {
        let until = Instant::now() + time;
        loop {
            match timeout_at(until, self.socket.read_buf(&mut self.received)).await {
                Err(_) => return Ok(()),
                Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(Ok(_)) => self.answer().await?,
                Ok(Err(error)) => return Err(error),
            }
        }
    }

    async fn answer(&mut self) -> io::Result<()> {
        let mut answers = Vec::new();
        let mut at = 0;
        while let Some(&[a, b, c, kind, flags, ..]) = self.received.get(at..at + HEAD_LEN) {
            let end = at + HEAD_LEN + u32::from_be_bytes([0, a, b, c]) as usize;
            let Some(payload) = self.received.get(at + HEAD_LEN..end) else { break };
            match kind {
                PING if flags & ACK == 0 => answers.extend(frame(PING, ACK, 0, payload)),
                SETTINGS if flags & ACK == 0 => answers.extend(frame(SETTINGS, ACK, 0, &[])),
                _ => {}
            }
            at = end;
        }
        self.received.drain(..at);
        if answers.is_empty() { Ok(()) } else { self.send(&answers).await }
    }
}
