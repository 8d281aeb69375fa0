//! Byte streams that an application supplies in place of TCP connections.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::sync::lock;

/// The maximum time for [`Dialer::dial`].
#[doc(hidden)]
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Streams that the node has yet to accept. Further calls of `serve` wait.
const BACKLOG: usize = 128;

/// Connects one node, and any number of clients, through the application's own streams. Clones refer to the same network.
///
/// The application authenticates and encrypts the streams. A network outlives its node, so a restarted node can use it again.
#[derive(Clone)]
pub struct Network {
    /// A panic fails only one attempt, and the types that hold a network must remain unwind safe.
    dialer: Arc<AssertUnwindSafe<Box<dyn Dialer>>>,
    node: Arc<Mutex<Option<mpsc::Sender<Accepted>>>>,
}

/// A reliable, ordered byte stream. Dropping it must close it.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// Opens streams to other nodes.
#[async_trait]
pub trait Dialer: Send + Sync + 'static {
    /// Opens a stream to the node that advertises `address`, whose application passes it to [`Network::serve`].
    ///
    /// The address has the form `host:port`, and is not resolved. The future may be dropped at any time.
    ///
    /// # Errors
    /// An error, a panic or a wait of 5 seconds fails this attempt, which is retried later.
    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>>;
}

/// The other end of a stream, as the application has authenticated it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remote {
    pub(crate) is_node: bool,
    pub(crate) address: Option<SocketAddr>,
}

impl Remote {
    /// A member, or a node that may become one. It has full access.
    pub fn node() -> Self {
        Self { is_node: true, address: None }
    }

    /// A client. Access control applies to it, and it can never act as a node.
    pub fn client() -> Self {
        Self { is_node: false, address: None }
    }

    /// Sets the address for the audit log and the limits per address. Without one, only the total limits apply.
    #[must_use]
    pub fn at(self, address: SocketAddr) -> Self {
        Self { address: Some(address), ..self }
    }
}

impl Network {
    /// Creates a network that opens its streams with `dialer`.
    pub fn new(dialer: impl Dialer) -> Self {
        Self { dialer: Arc::new(AssertUnwindSafe(Box::new(dialer))), node: Arc::default() }
    }

    /// Serves a stream that the application has accepted and authenticated, until either side closes it.
    ///
    /// # Errors
    /// Fails at once with [`NotConnected`](io::ErrorKind::NotConnected) if no node is running on this network.
    ///
    /// # Cancel safety
    /// The node owns the stream, so dropping the future does not close it. To disconnect the other side, make the stream fail.
    pub async fn serve(&self, stream: impl Stream, from: Remote) -> io::Result<()> {
        let detached = || io::Error::new(io::ErrorKind::NotConnected, "no node is running on this network");
        let node = lock(&self.node).clone().ok_or_else(detached)?;
        let (open, closed) = oneshot::channel();
        node.send((Supplied::new(Box::new(stream), Some(open)), from)).await.map_err(|_| detached())?;
        // A stream that is queued while the node stops is dropped only with the last sender.
        drop(node);
        // `open` is dropped with the stream.
        let _ = closed.await;
        Ok(())
    }

    /// Receives the streams until the result is dropped. Returns `None` if another node is receiving them.
    #[doc(hidden)]
    pub fn attach(&self) -> Option<Incoming> {
        let mut node = lock(&self.node);
        node.as_ref().is_none_or(mpsc::Sender::is_closed).then(|| {
            let (sender, streams) = mpsc::channel(BACKLOG);
            *node = Some(sender);
            Incoming(streams)
        })
    }

    /// Lets another node attach, without waiting for an aborted server to drop its [`Incoming`].
    #[doc(hidden)]
    pub fn detach(&self) {
        lock(&self.node).take();
    }

    pub(crate) async fn dial(&self, address: &str) -> Result<Supplied, String> {
        let dialling = AssertUnwindSafe(async { self.dialer.0.dial(address).await }).catch_unwind();
        match timeout(DIAL_TIMEOUT, dialling).await {
            Ok(Ok(Ok(stream))) => Ok(Supplied::new(stream, None)),
            Ok(Ok(Err(error))) => Err(error.to_string()),
            Ok(Err(_)) => Err("the application's dialer panicked".to_owned()),
            Err(_) => Err(format!("the application's dialer did not connect within {} s", DIAL_TIMEOUT.as_secs())),
        }
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

type Accepted = (Supplied, Remote);

/// The streams that the application passes to [`Network::serve`].
#[doc(hidden)]
#[derive(Debug)]
pub struct Incoming(pub(crate) mpsc::Receiver<Accepted>);

/// An application's stream.
pub(crate) struct Supplied {
    /// Never locked; it only makes the stream `Sync`.
    stream: Mutex<Box<dyn Stream>>,
    pub(crate) is_write_vectored: bool,
    _open: Option<oneshot::Sender<()>>,
}

impl Supplied {
    fn new(stream: Box<dyn Stream>, open: Option<oneshot::Sender<()>>) -> Self {
        Self { is_write_vectored: stream.is_write_vectored(), stream: Mutex::new(stream), _open: open }
    }

    pub(crate) fn pinned(&mut self) -> Pin<&mut Box<dyn Stream>> {
        Pin::new(self.stream.get_mut().unwrap_or_else(PoisonError::into_inner))
    }
}
