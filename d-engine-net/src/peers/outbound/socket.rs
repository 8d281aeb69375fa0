//! The read and write halves of a connection to a peer: plain TCP, TLS or an application's stream.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf, ReadHalf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::outbox::Outbox;
use crate::network::Supplied;
use crate::tls::{Stream, TlsReader, TlsSocket};

pub(super) enum Reader {
    Plain(OwnedReadHalf),
    Tls(TlsReader),
    Supplied(ReadHalf<Stream>),
}

/// Written to by any thread, without waiting.
pub(crate) enum Writer {
    Plain(OwnedWriteHalf),
    Tls(Arc<TlsSocket>),
    Supplied(Outbox),
}

pub(super) fn plain(socket: TcpStream) -> (Reader, Writer) {
    let (reader, writer) = socket.into_split();
    (Reader::Plain(reader), Writer::Plain(writer))
}

pub(super) fn encrypted(socket: TlsSocket) -> (Reader, Writer) {
    let socket = Arc::new(socket);
    (Reader::Tls(TlsReader(Arc::clone(&socket))), Writer::Tls(socket))
}

pub(super) fn supplied(stream: Supplied) -> (Reader, Writer) {
    let (reader, writer) = tokio::io::split(Stream::Supplied(stream));
    (Reader::Supplied(reader), Writer::Supplied(Outbox::new(writer)))
}

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Self::Tls(socket) => Pin::new(socket).poll_read(context, buffer),
            Self::Supplied(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl Writer {
    /// Takes as many bytes as there is room for.
    ///
    /// # Errors
    /// `WouldBlock`: there is none until the socket is [`writable`](Writer::writable).
    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.try_write(bytes),
            Self::Tls(socket) => socket.try_write(bytes),
            Self::Supplied(outbox) => outbox.try_write(bytes),
        }
    }

    /// Hands what was taken to the system.
    ///
    /// # Errors
    /// `WouldBlock`: some of it has to wait until the socket is [`writable`](Writer::writable).
    pub(super) fn try_flush(&self) -> io::Result<()> {
        match self {
            Self::Plain(_) | Self::Supplied(_) => Ok(()),
            Self::Tls(socket) => socket.try_flush(),
        }
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.writable().await,
            Self::Tls(socket) => socket.writable().await,
            Self::Supplied(outbox) => outbox.writable().await,
        }
    }

    pub(super) async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            let written = if bytes.is_empty() { self.try_flush().map(|()| 0) } else { self.try_write(bytes) };
            match written {
                Ok(_) if bytes.is_empty() => return Ok(()),
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable().await?,
                Err(error) => return Err(error),
            }
        }
    }
}
