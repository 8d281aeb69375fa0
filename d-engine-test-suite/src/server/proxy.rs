//! A proxy between a store and its server, which breaks a connection at a chosen request. It knows no protocol: a request is whatever
//! one read from the client returns.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
#[cfg(unix)]
use std::os::unix::net::{UnixListener, UnixStream};
#[cfg(unix)]
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use d_engine_core::sync::lock;

use crate::model::Checked;

/// A late request is delivered after this time at the latest, because its retry may be waiting for the old session to end.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// A late response is delivered after this time at the latest, because the store may have no timeout.
pub(super) const STALL_MAX: Duration = Duration::from_secs(7);
/// A timeout that expires before [`STALL_MAX`].
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the server's reaction to the last request of a connection. Part of a request gets no response.
const REACTION_MAX: Duration = Duration::from_millis(500);
/// How long to wait for a closed store's connections to end. A backend may keep them in a pool instead.
const CLOSING_MAX: Duration = Duration::from_secs(1);
/// Lets the responses to pipelined requests accumulate, so that they count as one round trip.
const LATENCY: Duration = Duration::from_millis(2);

thread_local! {
    /// The proxy of the law on this thread.
    static CURRENT: RefCell<Option<Arc<Shared>>> = const { RefCell::new(None) };
}

/// Returns the address at which a store under test should connect to `server`.
///
/// This is `server` itself, except in the laws that break connections, which put a proxy on the loopback interface in between. Call it
/// in [`Exceptions::backend_options`](crate::Exceptions::backend_options) or the builder's `build`, and do not cache the result.
///
/// # Errors
/// Fails if the proxy cannot listen.
pub fn proxied(server: SocketAddr) -> io::Result<SocketAddr> {
    let Some(shared) = CURRENT.with_borrow(Clone::clone) else { return Ok(server) };
    let mut state = lock(&shared.state);
    if let Some((_, address)) = state.addresses.iter().find(|(known, _)| *known == server) {
        return Ok(*address);
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    let address = listener.local_addr()?;
    state.addresses.push((server, address));
    serve(&shared, TcpStream::shutdown, move || {
        let streams = [listener.accept()?.0, TcpStream::connect(server)?];
        streams.iter().try_for_each(|stream| stream.set_nonblocking(false).and_then(|()| stream.set_nodelay(true)))?;
        Ok(streams)
    });
    Ok(address)
}

/// Returns the timeout that a store under test should use for its calls.
///
/// This is `usual`, which must leave time for the largest reads and writes, except in the law that waits for a timeout. Call it where
/// you call [`proxied`].
pub fn call_timeout(usual: Duration) -> Duration {
    let is_short =
        CURRENT.with_borrow(|proxy| proxy.as_ref().is_some_and(|proxy| lock(&proxy.state).has_short_timeouts));
    if is_short { usual.min(SHORT_TIMEOUT) } else { usual }
}

/// Like [`proxied`], for a Unix socket. The proxy's socket has the same file name, in a private directory.
///
/// # Errors
/// Fails if the proxy cannot listen.
#[cfg(unix)]
pub fn proxied_socket(server: &Path) -> io::Result<PathBuf> {
    let server = server.to_owned();
    let Some(shared) = CURRENT.with_borrow(Clone::clone) else { return Ok(server) };
    let mut state = lock(&shared.state);
    if let Some((_, path)) = state.sockets.iter().find(|(known, _)| *known == server) {
        return Ok(path.clone());
    }
    let dir = tempfile::Builder::new().permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700)).tempdir()?;
    let path = dir.path().join(server.file_name().ok_or(ErrorKind::InvalidInput)?);
    let listener = UnixListener::bind(&path)?;
    listener.set_nonblocking(true)?;
    state.sockets.push((server.clone(), path.clone()));
    state.dirs.push(dir);
    serve(&shared, UnixStream::shutdown, move || {
        let (client, _) = listener.accept()?;
        client.set_nonblocking(false)?;
        Ok([client, UnixStream::connect(&server)?])
    });
    Ok(path)
}

/// Redirects the stores that this thread opens, until it is dropped.
pub(super) struct Proxy(Arc<Shared>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The server gets the request, and the client a closed connection.
    LostResponse,
    /// The server gets only the start of the request.
    PartialRequest,
    /// The client gets a closed connection, and the server gets the request later.
    LateRequest,
    /// The connection stays open, and the client gets the response later.
    LateResponse,
}

impl Fault {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::LostResponse => "lost its response",
            Self::PartialRequest => "was cut short",
            Self::LateRequest => "lost its connection and reached the server late",
            Self::LateResponse => "got its response late",
        }
    }
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Each server, and its proxy.
    addresses: Vec<(SocketAddr, SocketAddr)>,
    #[cfg(unix)]
    sockets: Vec<(PathBuf, PathBuf)>,
    dirs: Vec<tempfile::TempDir>,
    /// The next fault, and the number of requests that pass before it.
    armed: Option<(Fault, usize)>,
    /// The server has not yet reacted to a disturbed request.
    is_pending: bool,
    is_holding: bool,
    /// The connections on which a request can still arrive.
    connections: usize,
    /// How many of them outlasted the last wait for their end.
    pooled: usize,
    requests: usize,
    round_trips: Option<u64>,
    has_short_timeouts: bool,
    is_stopped: bool,
}

impl Proxy {
    pub(super) fn start() -> Self {
        let shared = Arc::<Shared>::default();
        CURRENT.set(Some(Arc::clone(&shared)));
        Self(shared)
    }

    pub(super) fn with_short_timeouts() -> Self {
        let proxy = Self::start();
        lock(&proxy.0.state).has_short_timeouts = true;
        proxy
    }

    /// Waits for the connections of closed stores to end. A client may send a last request in the background, which would count
    /// towards the next fault, and so spare one of the requests under test.
    pub(super) fn wait_until_closed(&self) {
        let is_closing = |state: &mut State| state.connections > state.pooled;
        let waited = self.0.changed.wait_timeout_while(lock(&self.0.state), CLOSING_MAX, is_closing);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.pooled = state.connections;
    }

    pub(super) fn arm(&self, fault: Fault, request: usize) {
        lock(&self.0.state).armed = Some((fault, request));
    }

    /// Returns whether the fault has occurred.
    pub(super) fn disarm(&self) -> bool {
        lock(&self.0.state).armed.take().is_none()
    }

    /// Delivers any late request or response, and waits for the server's reaction to a request.
    pub(super) fn deliver(&self) {
        let mut state = lock(&self.0.state);
        state.is_holding = false;
        self.0.changed.notify_all();
        drop(self.0.changed.wait_while(state, |state| state.is_pending));
    }

    pub(super) fn count_requests(&self, work: impl FnOnce() -> Checked) -> Checked<usize> {
        let before = lock(&self.0.state).requests;
        work()?;
        Ok(lock(&self.0.state).requests - before)
    }

    pub(super) fn count_round_trips(&self, work: impl FnOnce() -> Checked) -> Checked<u64> {
        lock(&self.0.state).round_trips = Some(0);
        work()?;
        Ok(lock(&self.0.state).round_trips.take().unwrap_or_default())
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        CURRENT.set(None);
        self.deliver();
        let mut state = lock(&self.0.state);
        state.is_stopped = true;
        state.dirs.clear();
    }
}

type Close<S> = fn(&S, Shutdown) -> io::Result<()>;

/// Relays each pair of a client and its server that `accept` returns, until either side closes its connection.
fn serve<S>(shared: &Arc<Shared>, close: Close<S>, accept: impl Fn() -> io::Result<[S; 2]> + Send + 'static)
where
    S: Send + Sync + 'static,
    for<'a> &'a S: Read + Write,
{
    let shared = Arc::clone(shared);
    thread::spawn(move || {
        while !lock(&shared.state).is_stopped {
            let Ok([client, server]) = accept() else {
                thread::sleep(Duration::from_millis(1));
                continue;
            };
            let link = Link {
                shared: Arc::clone(&shared),
                client,
                server,
                close,
                is_cut: AtomicBool::new(false),
                is_stalled: AtomicBool::new(false),
            };
            lock(&shared.state).connections += 1;
            thread::spawn(move || link.relay());
        }
    });
}

/// One connection. An I/O error only ends it, which the store notices.
struct Link<S> {
    shared: Arc<Shared>,
    client: S,
    server: S,
    close: Close<S>,
    /// Responses no longer reach the client.
    is_cut: AtomicBool,
    /// The next response is late.
    is_stalled: AtomicBool,
}

impl<S: Sync> Link<S>
where
    for<'a> &'a S: Read + Write,
{
    fn relay(&self) {
        let (reacted, reaction) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(move || {
                let _ = self.forward_responses();
                let _ = (self.close)(&self.client, Shutdown::Both);
                let _ = reacted.send(());
            });
            let last = self.forward_requests();
            lock(&self.shared.state).connections -= 1;
            self.shared.changed.notify_all();
            if let Ok((fault, request)) = last {
                let _ = self.disturb(fault, &request);
                let _ = reaction.recv_timeout(REACTION_MAX);
                lock(&self.shared.state).is_pending = false;
                self.shared.changed.notify_all();
            }
            let _ = (self.close)(&self.server, Shutdown::Both);
        });
    }

    /// Returns the request at which the connection is to be cut.
    fn forward_requests(&self) -> io::Result<(Fault, Vec<u8>)> {
        loop {
            let request = receive(&mut &self.client)?;
            let mut state = lock(&self.shared.state);
            state.requests += 1;
            match state.armed.take_if(|(_, passing)| *passing == 0) {
                Some((Fault::LateResponse, _)) => {
                    state.is_holding = true;
                    self.is_stalled.store(true, Ordering::SeqCst);
                }
                Some((fault, _)) => {
                    state.is_pending = true;
                    state.is_holding = fault == Fault::LateRequest;
                    return Ok((fault, request));
                }
                None => state.armed = state.armed.map(|(fault, passing)| (fault, passing - 1)),
            }
            drop(state);
            (&self.server).write_all(&request)?;
        }
    }

    fn disturb(&self, fault: Fault, request: &[u8]) -> io::Result<()> {
        self.is_cut.store(true, Ordering::SeqCst);
        match fault {
            Fault::LostResponse | Fault::LateResponse => (&self.server).write_all(request),
            Fault::PartialRequest => {
                (&self.server).write_all(&request[..request.len() * 2 / 3])?;
                (self.close)(&self.server, Shutdown::Write)
            }
            Fault::LateRequest => {
                (self.close)(&self.client, Shutdown::Both)?;
                self.hold(DELAY_MAX);
                (&self.server).write_all(request)
            }
        }
    }

    fn hold(&self, limit: Duration) {
        drop(self.shared.changed.wait_timeout_while(lock(&self.shared.state), limit, |state| state.is_holding));
    }

    fn forward_responses(&self) -> io::Result<()> {
        loop {
            let response = receive(&mut &self.server)?;
            if self.is_cut.load(Ordering::SeqCst) {
                return Ok(());
            }
            if self.is_stalled.swap(false, Ordering::SeqCst) {
                self.hold(STALL_MAX);
            }
            let is_counted = lock(&self.shared.state).round_trips.as_mut().map(|count| *count += 1).is_some();
            if is_counted {
                thread::sleep(LATENCY);
            }
            (&self.client).write_all(&response)?;
        }
    }
}

fn receive(stream: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; 64 << 10];
    let count = stream.read(&mut bytes)?;
    bytes.truncate(count);
    if count == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_law_that_waits_for_a_timeout_shortens_it() {
        let usual = Duration::from_secs(60);
        let under = |_proxy: Proxy| call_timeout(usual);
        assert!(under(Proxy::with_short_timeouts()) < STALL_MAX);
        assert_eq!([call_timeout(usual), under(Proxy::start())], [usual; 2]);
    }

    #[test]
    fn the_last_request_of_a_closing_connection_does_not_meet_the_next_fault() {
        let proxy = Proxy::start();
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut client = TcpStream::connect(proxied(server.local_addr().unwrap()).unwrap()).unwrap();
        let (mut session, _) = server.accept().unwrap();
        client.write_all(b"hello").unwrap();
        session.read_exact(&mut [0; 5]).unwrap();
        thread::spawn(move || {
            thread::sleep(Duration::from_millis(20));
            client.write_all(b"goodbye").unwrap();
        });
        proxy.wait_until_closed();
        proxy.arm(Fault::PartialRequest, 0);
        assert_eq!(io::read_to_string(session).unwrap(), "goodbye");
        assert!(!proxy.disarm());
    }
}
