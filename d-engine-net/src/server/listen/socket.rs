//! A listening socket whose port, on Linux, is free as soon as it is dropped.

use std::io;
use std::net::{Shutdown, SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};

/// A listening TCP socket. One that was converted from a [`TcpListener`] is only closed when dropped, not shut down.
#[derive(Debug)]
pub struct ListenSocket {
    listener: TcpListener,
    /// False for a caller's listener, which may be a duplicate of one that is still in use.
    is_exclusive: bool,
}

impl ListenSocket {
    /// Listens on `address` until the result is dropped.
    ///
    /// # Errors
    /// Those of [`TcpListener::bind`].
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        Ok(Self { listener: TcpListener::bind(address).await?, is_exclusive: true })
    }

    /// Closes a listener that was bound only to test its address, and frees the port.
    pub fn release(listener: std::net::TcpListener) {
        stop_listening(&SockRef::from(&listener));
    }

    /// Returns the bound address.
    ///
    /// # Errors
    /// Those of [`TcpListener::local_addr`].
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.listener.accept().await
    }
}

impl From<TcpListener> for ListenSocket {
    fn from(listener: TcpListener) -> Self {
        Self { listener, is_exclusive: false }
    }
}

impl Drop for ListenSocket {
    fn drop(&mut self) {
        if self.is_exclusive {
            stop_listening(&SockRef::from(&self.listener));
        }
    }
}

/// Closing is not enough: a child process that another thread is starting holds a copy of every descriptor until it calls `exec`.
fn stop_listening(socket: &SockRef<'_>) {
    // Only Linux can shut down a listener. Elsewhere, the port is free once the last copy is closed.
    let _ = socket.shutdown(Shutdown::Both);
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_port_is_free_although_a_copy_of_the_descriptor_is_open() {
        // No other test uses this host, so none can take the port in between.
        let socket = ListenSocket::bind("127.0.1.77:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let _inherited = SockRef::from(&socket.listener).try_clone().unwrap();
        drop(socket);

        let probe = std::net::TcpListener::bind(address).unwrap();
        let _inherited = probe.try_clone().unwrap();
        ListenSocket::release(probe);
        ListenSocket::bind(address).await.unwrap();
    }

    #[tokio::test]
    async fn the_original_of_a_callers_listener_keeps_listening() {
        let original = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        original.set_nonblocking(true).unwrap();
        drop(ListenSocket::from(TcpListener::from_std(original.try_clone().unwrap()).unwrap()));
        TcpStream::connect(original.local_addr().unwrap()).await.unwrap();
    }
}
