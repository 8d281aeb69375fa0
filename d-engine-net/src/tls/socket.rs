//! An encrypted connection to a peer: one task reads it, and any thread that has messages writes to it without waiting.

use std::io::{self, Read, Write};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use rustls::ClientConnection;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;

use super::explain;
use super::verdict::Verdict;
use crate::sync::lock;

/// Bytes that are encrypted before the socket takes them, at most.
const ENCRYPTED_LEN_MAX: usize = 256 << 10;

pub(crate) struct TlsSocket {
    socket: TcpStream,
    session: Mutex<ClientConnection>,
    verdict: Arc<Verdict>,
}

impl TlsSocket {
    /// After the handshake.
    pub(super) fn new(socket: TcpStream, mut session: ClientConnection, verdict: Arc<Verdict>) -> Self {
        session.set_buffer_limit(Some(ENCRYPTED_LEN_MAX));
        Self { socket, session: Mutex::new(session), verdict }
    }

    /// Encrypts bytes and writes what the socket has room for; [`try_flush`](TlsSocket::try_flush) writes the rest.
    ///
    /// # Errors
    /// `WouldBlock`: nothing was taken, because the socket has no room for what was encrypted before.
    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.verdict.check()?;
        let mut session = lock(&self.session);
        self.flush(&mut session)?;
        let taken = session.writer().write(bytes)?;
        match self.flush(&mut session) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(taken),
        }
    }

    /// Writes what is encrypted.
    ///
    /// # Errors
    /// `WouldBlock`: some of it has to wait for room.
    pub(crate) fn try_flush(&self) -> io::Result<()> {
        self.flush(&mut lock(&self.session))
    }

    pub(crate) async fn writable(&self) -> io::Result<()> {
        self.socket.writable().await
    }

    fn flush(&self, session: &mut MutexGuard<'_, ClientConnection>) -> io::Result<()> {
        while session.wants_write() {
            match session.write_tls(&mut Unwaiting(&self.socket)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn poll_read(&self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.verdict.watch(context)?;
        loop {
            let mut session = lock(&self.session);
            match session.reader().read(buffer.initialize_unfilled()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(|len| buffer.advance(len))),
            }
            match session.read_tls(&mut Unwaiting(&self.socket)) {
                Ok(_) => {
                    let processed = session.process_new_packets();
                    // An alert, or the answer to a change of keys; what has to wait leaves with the next message.
                    let _ = self.flush(&mut session);
                    processed.map_err(|error| io::Error::other(explain::of_connection(&error)))?;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    drop(session);
                    ready!(self.socket.poll_read_ready(context))?;
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

/// The reading side.
pub(crate) struct TlsReader(pub(crate) Arc<TlsSocket>);

impl AsyncRead for TlsReader {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.0.poll_read(context, buffer)
    }
}

/// Reads and writes as far as the socket allows at the moment.
struct Unwaiting<'a>(&'a TcpStream);

impl Read for Unwaiting<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(bytes)
    }
}

impl Write for Unwaiting<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
