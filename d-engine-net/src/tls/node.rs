//! TLS of a node: both ends of connections between nodes, the server's end of those from clients, and files that change
//! while it runs.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::{Acceptor, ClientHello, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};

use super::authority::{Authorities, Refusal, Verifier};
use super::certificate::{Details, common_name, date};
use super::files::{PemFile, read};
use super::{
    CALLS_BUFFER_LEN, Dialler, Encrypted, HANDSHAKE_TIMEOUT, PEER_BUFFER_LEN, Purpose, Stream, TlsError, TlsSocket,
    buffered, explain, host_of, identity, provider,
};
use crate::sync::lock;

/// Between two looks at the files.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
const DAY_S: u64 = 24 * 60 * 60;
/// Certificates that expire within this time are logged once a day.
const NOTICE_S: u64 = 30 * DAY_S;
/// Causes that are remembered so that each is logged once.
const LOGGED_MAX: usize = 64;

/// The files of a node for TLS: PEM or DER.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsFiles {
    /// The node's certificate, with those between it and the authority.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authorities that sign nodes' certificates.
    pub ca: PathBuf,
    /// The authorities that sign clients' certificates; `None`: clients need none.
    pub client_ca: Option<PathBuf>,
}

impl TlsFiles {
    /// Clients need no certificate.
    pub fn new(cert: impl Into<PathBuf>, key: impl Into<PathBuf>, ca: impl Into<PathBuf>) -> Self {
        Self { cert: cert.into(), key: key.into(), ca: ca.into(), client_ca: None }
    }
}

/// The files of one port.
#[derive(Debug)]
struct PortFiles {
    cert: PathBuf,
    key: PathBuf,
    /// `None`: the port is for clients alone.
    ca: Option<PathBuf>,
    client_ca: Option<PathBuf>,
}

impl PortFiles {
    /// In the order of the fields; empty for a file that is not named.
    fn contents(&self) -> Result<Vec<Vec<u8>>, String> {
        let paths = [Some(&self.cert), Some(&self.key), self.ca.as_ref(), self.client_ca.as_ref()];
        paths.into_iter().map(|path| path.map_or(Ok(Vec::new()), |path| read(path))).collect()
    }
}

/// The certificates of a running node. Cheap to clone; clones share them.
#[derive(Clone)]
pub struct NodeTls {
    shared: Arc<Shared>,
}

struct Shared {
    files: PortFiles,
    is_required: bool,
    setup: Mutex<Arc<Setup>>,
    /// Changed files that cannot be used.
    rejected: Mutex<Option<Rejected>>,
    logged: Mutex<HashSet<String>>,
}

struct Rejected {
    /// `None`: one cannot be read.
    contents: Option<Vec<Vec<u8>>>,
    is_logged: bool,
}

/// What the files hold.
struct Setup {
    contents: Vec<Vec<u8>>,
    identity: Arc<CertifiedKey>,
    nodes: Option<Arc<Authorities>>,
    clients: Option<Arc<Authorities>>,
}

impl Setup {
    fn load(files: &PortFiles, contents: Vec<Vec<u8>>) -> Result<Self, String> {
        let file = |place: usize, path| PemFile { path, content: contents.get(place).map_or(&[], Vec::as_slice) };
        let own = identity::read(&file(0, &files.cert), &file(1, &files.key))?;
        let authorities = |place, path| Authorities::read(&file(place, path)).map(Arc::new);
        let nodes = files.ca.as_deref().map(|path| authorities(2, path)).transpose()?;
        if let Some(nodes) = &nodes {
            nodes.check_own(&files.cert, &own.cert)?;
        }
        let clients = files.client_ca.as_deref().map(|path| authorities(3, path)).transpose()?;
        if let (Some(nodes), Some(clients)) = (&nodes, &clients) {
            check_apart(nodes, clients)?;
        }
        Ok(Self { identity: own, nodes, clients, contents })
    }

    /// Who must have signed the certificate at the other end; `None`: it needs none.
    fn authorities(&self, purpose: Purpose) -> Option<&Arc<Authorities>> {
        match purpose {
            Purpose::Peer | Purpose::NodeCall => self.nodes.as_ref(),
            Purpose::Client => self.clients.as_ref(),
        }
    }

    /// What the server's part of a handshake takes.
    fn config(&self, purpose: Purpose) -> Result<(ServerConfig, Refusal), rustls::Error> {
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let verifier = if purpose == Purpose::Client { Verifier::lenient } else { Verifier::new };
        let (builder, refusal) = match self.authorities(purpose) {
            Some(authorities) => {
                let (verifier, refusal) = verifier(authorities, "its certificate".to_owned());
                (builder.with_client_cert_verifier(verifier), refusal)
            }
            None => (builder.with_no_client_auth(), Refusal::default()),
        };
        let identity = SingleCertAndKey::from(Arc::clone(&self.identity));
        let mut config = builder.with_cert_resolver(Arc::new(identity));
        config.alpn_protocols = purpose.accepted();
        // A resumed session would skip the look at certificates that have expired or were replaced.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok((config, refusal))
    }

    /// What expires within [`NOTICE_S`].
    fn notices(&self, files: &PortFiles, now: u64) -> Vec<String> {
        let soon = |expiry: u64| expiry < now.saturating_add(NOTICE_S);
        let last = |authorities: &Authorities| authorities.details.iter().map(|details| details.not_after).max();
        let own = (format!("the certificate in {}", files.cert.display()), Some(identity::expiry(&self.identity)));
        let authorities = self.nodes.iter().chain(&self.clients);
        let all =
            [own].into_iter().chain(authorities.map(|found| (format!("every CA in {}", found.about), last(found))));
        all.filter_map(|(what, expiry)| Some((what, expiry.filter(|expiry| soon(*expiry))?)))
            .map(|(what, expiry)| match expiry.checked_sub(now) {
                Some(left) => format!(
                    "{what} expires on {}, in {} days; replace the file before then (the node reloads it \
                     automatically)",
                    date(expiry),
                    left / DAY_S
                ),
                None => {
                    format!("{what} expired on {}; new connections will fail until the file is replaced", date(expiry))
                }
            })
            .collect()
    }
}

/// One authority for both would let clients' certificates open connections between nodes.
fn check_apart(nodes: &Authorities, clients: &Authorities) -> Result<(), String> {
    let overlaps = |client: &&Details| {
        let is_below = |node: &Details| !client.is_self_signed() && node.subject == client.issuer;
        nodes.details.iter().any(|node| node.public_key == client.public_key || is_below(node))
    };
    match clients.details.iter().find(overlaps) {
        None => Ok(()),
        Some(common) => Err(format!(
            "the client CA certificate {} in {} is also trusted for nodes in {}, so any client could impersonate a \
             node; use separate certificate authorities, or unset tls.client_ca",
            common.subject, clients.about, nodes.about
        )),
    }
}

/// A connection whose handshake is done.
pub(crate) struct Secured {
    pub(crate) purpose: Purpose,
    pub(crate) stream: Encrypted,
    /// It is a client's that has shown no certificate, although this node demands one. It must be refused, which says more to it
    /// than an alert.
    pub(crate) lacks_certificate: bool,
}

impl Secured {
    /// The common name in the other end's certificate, which the handshake has verified.
    pub(crate) fn common_name(&self) -> Option<String> {
        common_name(self.stream.get_ref().1.peer_certificates()?.first()?)
    }
}

/// A handshake that failed.
pub(crate) struct Unsecured {
    pub(crate) why: String,
    /// It may hold unread input, and to close it then would discard the alert that tells the other end why.
    pub(crate) socket: Option<BufReader<TcpStream>>,
}

impl From<String> for Unsecured {
    fn from(why: String) -> Self {
        Self { why, socket: None }
    }
}

impl NodeTls {
    /// Reads the files and checks that other nodes will accept the certificate. With `required`, connections without TLS
    /// are refused; else they are accepted, and nodes that do not speak it are reached without.
    ///
    /// # Errors
    /// The first file that cannot be used, and why.
    pub fn load(files: TlsFiles, required: bool) -> Result<Self, TlsError> {
        let TlsFiles { cert, key, ca, client_ca } = files;
        Self::of(PortFiles { cert, key, ca: Some(ca), client_ca }, required)
    }

    /// Reads the files of a port that no other node uses. With `client_ca`, clients need a certificate.
    ///
    /// # Errors
    /// The first file that cannot be used, and why.
    pub fn for_clients(cert: PathBuf, key: PathBuf, client_ca: Option<PathBuf>) -> Result<Self, TlsError> {
        Self::of(PortFiles { cert, key, ca: None, client_ca }, true)
    }

    fn of(files: PortFiles, required: bool) -> Result<Self, TlsError> {
        let setup = Setup::load(&files, files.contents()?)?;
        let shared = Shared {
            files,
            is_required: required,
            setup: Mutex::new(Arc::new(setup)),
            rejected: Mutex::default(),
            logged: Mutex::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// When the node's certificate expires, in seconds since 1970.
    pub fn expires_at(&self) -> u64 {
        identity::expiry(&self.setup().identity)
    }

    /// Why other nodes and clients will not accept this certificate at `address`, if they will not.
    pub fn objection_at(&self, address: &str) -> Option<String> {
        let host = host_of(address);
        let names = self.setup().identity.cert.first().and_then(Details::of)?.names;
        let covers = |name: &String| {
            let wildcard = name
                .strip_prefix("*.")
                .zip(host.split_once('.'))
                .is_some_and(|(name, (_, host))| name.eq_ignore_ascii_case(host));
            wildcard || name.eq_ignore_ascii_case(host)
        };
        let found = names.join(", ");
        (!names.iter().any(covers)).then(|| {
            format!(
                "the certificate in {} is valid for {found}, but this node advertises {host}. Other nodes and clients \
                 will refuse to connect; issue a certificate for {host}, or advertise a name listed in the certificate",
                self.shared.files.cert.display()
            )
        })
    }

    /// What is wrong with the files of a node that is reached at `address`, or will be within 30 days.
    pub fn notices_at(&self, address: &str) -> Vec<String> {
        let mut notices = self.setup().notices(&self.shared.files, UnixTime::now().as_secs());
        notices.extend(self.objection_at(address));
        notices
    }

    pub(crate) fn is_required(&self) -> bool {
        self.shared.is_required
    }

    fn setup(&self) -> Arc<Setup> {
        Arc::clone(&lock(&self.shared.setup))
    }

    fn dialler(&self) -> Result<Dialler, String> {
        let setup = self.setup();
        let authorities =
            setup.nodes.clone().ok_or("these certificates are for a client port and cannot be used between nodes")?;
        Ok(Dialler { authorities, identity: Some(Arc::clone(&setup.identity)), server_name: None })
    }

    /// Secures a connection for frames to the peer at `address`.
    pub(crate) async fn peer(&self, address: &str, socket: TcpStream) -> Result<TlsSocket, String> {
        let (socket, session) = self.dialler()?.connect(address, Purpose::Peer, socket).await?.into_inner();
        Ok(TlsSocket::new(socket, session))
    }

    /// Secures a connection for gRPC to the node at `address`.
    pub(super) async fn call(&self, address: &str, socket: TcpStream) -> Result<Stream, String> {
        let at = socket.peer_addr();
        match self.dialler()?.connect(address, Purpose::NodeCall, buffered(socket)).await {
            Ok(stream) => Ok(Stream::Tls(Box::new(stream.into()))),
            Err(why) => self.fall_back(address, at, why).await.map(Stream::Plain),
        }
    }

    /// Connects without TLS after `why`, if that is allowed.
    pub(crate) async fn fall_back(
        &self,
        address: &str,
        at: std::io::Result<SocketAddr>,
        why: String,
    ) -> Result<TcpStream, String> {
        let Ok(at) = at else { return Err(why) };
        if self.shared.is_required {
            return Err(why);
        }
        let Ok(Ok(socket)) = timeout(HANDSHAKE_TIMEOUT, TcpStream::connect(at)).await else { return Err(why) };
        // Connections are opened without this option elsewhere only to set it at once.
        socket.set_nodelay(true).map_err(|error| error.to_string())?;
        self.log_once(format!(
            "connected to {address} without TLS because tls.mode is \"optional\" and the TLS attempt failed: {why}"
        ));
        Ok(socket)
    }

    fn log_once(&self, text: String) {
        let mut logged = lock(&self.shared.logged);
        if logged.len() >= LOGGED_MAX {
            logged.clear();
        }
        if !logged.contains(&text) {
            tracing::warn!("{text}");
            logged.insert(text);
        }
    }

    /// Carries out the server's part of a handshake. The other end's first message says what it wants, and decides which
    /// certificate it must show.
    pub(crate) async fn accept(&self, socket: TcpStream) -> Result<Secured, Unsecured> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let late = |_| format!("the client did not complete the TLS handshake within {HANDSHAKE_TIMEOUT:?}");
        let begun = timeout_at(deadline, LazyConfigAcceptor::new(Acceptor::default(), socket)).await.map_err(late)?;
        let begun = begun.map_err(|error| explain::accepting(&error))?;
        let setup = self.setup();
        let purpose = if setup.nodes.is_some() { wanted(&begun.client_hello()) } else { Purpose::Client };
        let (config, refusal) = setup.config(purpose).map_err(|error| error.to_string())?;
        let buffer_len = if purpose == Purpose::Peer { PEER_BUFFER_LEN } else { CALLS_BUFFER_LEN };
        let StartHandshake { accepted, io, .. } = begun;
        let begun = StartHandshake::from_parts(accepted, BufReader::with_capacity(buffer_len, io));
        let handshake = begun.into_stream(Arc::new(config)).into_fallible();
        match timeout_at(deadline, handshake).await.map_err(late)? {
            Ok(stream) => {
                let has_certificate = stream.get_ref().1.peer_certificates().is_some_and(|chain| !chain.is_empty());
                let lacks_certificate = !has_certificate && setup.authorities(purpose).is_some();
                Ok(Secured { purpose, stream: stream.into(), lacks_certificate })
            }
            Err((error, socket)) => {
                let why = lock(&refusal).take().unwrap_or_else(|| explain::accepting(&error));
                Err(Unsecured { why, socket: Some(socket) })
            }
        }
    }

    /// Looks at the files regularly, and logs what expires; never completes.
    pub(crate) async fn keep_current(self) {
        let mut noticed = None;
        loop {
            let day = UnixTime::now().as_secs() / DAY_S;
            if noticed != Some(day) {
                noticed = Some(day);
                let notices = self.setup().notices(&self.shared.files, UnixTime::now().as_secs());
                notices.iter().for_each(|notice| tracing::warn!("{notice}"));
            }
            sleep(LOOK_INTERVAL).await;
            let this = self.clone();
            // An error: the runtime is shutting down.
            let _ = tokio::task::spawn_blocking(move || this.refresh()).await;
        }
    }

    /// Takes the files into use if they have changed. Open connections stay as they are.
    pub(crate) fn refresh(&self) {
        let shared = &self.shared;
        let contents = shared.files.contents();
        if contents.as_ref().is_ok_and(|contents| *contents == self.setup().contents) {
            *lock(&shared.rejected) = None;
            return;
        }
        let found = contents.as_ref().ok().cloned();
        match contents.and_then(|contents| Setup::load(&shared.files, contents)) {
            Ok(setup) => {
                let until = date(identity::expiry(&setup.identity));
                *lock(&shared.setup) = Arc::new(setup);
                *lock(&shared.rejected) = None;
                tracing::info!("reloaded the TLS files; the certificate expires on {until}");
            }
            Err(why) => {
                // While files are replaced one by one, they do not fit for a moment: only the second look is logged.
                let mut rejected = lock(&shared.rejected);
                let known = rejected.as_ref().filter(|rejected| rejected.contents == found);
                let is_known = known.is_some();
                if known.is_some_and(|known| !known.is_logged) {
                    let until = date(self.expires_at());
                    tracing::warn!(
                        "failed to reload the TLS files: {why}. The previous files remain in use; the current \
                         certificate expires on {until}"
                    );
                }
                *rejected = Some(Rejected { contents: found, is_logged: is_known });
            }
        }
    }
}

fn wanted(hello: &ClientHello<'_>) -> Purpose {
    let offers = |purpose: &Purpose| {
        hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == purpose.protocol()))
    };
    // Clients in other languages may name no protocol at all.
    [Purpose::Peer, Purpose::NodeCall].into_iter().find(offers).unwrap_or(Purpose::Client)
}

impl std::fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeTls").field("files", &self.shared.files).finish_non_exhaustive()
    }
}
