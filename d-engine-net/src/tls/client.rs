//! TLS for the connections that clients and nodes open for gRPC.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use tokio::net::TcpStream;

use super::authority::Authorities;
use super::files::{PemFile, read};
use super::{CLIENT_FRAMES, Dialler, NodeTls, Purpose, Stream, TlsError, buffered, identity};
use crate::sync::lock;

/// The TLS settings of a client: the CAs that it trusts and an optional client certificate.
///
/// Files can be in PEM or DER format. If they change, they are reloaded for the next new connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTls {
    ca: PathBuf,
    certificate: Option<(PathBuf, PathBuf)>,
    server_name: Option<String>,
}

impl ClientTls {
    /// Creates settings that trust node certificates signed by a CA in the file `ca`.
    pub fn new(ca: impl Into<PathBuf>) -> Self {
        Self { ca: ca.into(), certificate: None, server_name: None }
    }

    /// Sets the client certificate and its private key, for nodes that require one.
    #[must_use]
    pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Some((certificate.into(), key.into()));
        self
    }

    /// Sets the name to verify node certificates against, in place of the dialled host. Use it when connecting through
    /// a proxy.
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Checks that the files can be loaded.
    ///
    /// # Errors
    /// Returns an error that names the first unusable file, the cause and how to fix it.
    pub fn check(&self) -> Result<(), TlsError> {
        Security::of_client(self.clone()).map(drop)
    }

    fn paths(&self) -> impl Iterator<Item = &Path> {
        let own = self.certificate.iter().flat_map(|(certificate, key)| [certificate.as_path(), key.as_path()]);
        std::iter::once(self.ca.as_path()).chain(own)
    }
}

/// How connections are secured; cheap to clone.
#[derive(Clone, Default)]
pub(crate) enum Security {
    #[default]
    Plain,
    Client(Arc<Credentials>),
    Node(NodeTls),
}

/// The files of a [`ClientTls`], and what they held when they were last read.
pub(crate) struct Credentials {
    files: ClientTls,
    loaded: Mutex<(Vec<Vec<u8>>, Dialler)>,
}

impl Credentials {
    fn load(files: &ClientTls, contents: &[Vec<u8>]) -> Result<Dialler, String> {
        let file = |place: usize, path| PemFile { path, content: contents.get(place).map_or(&[], Vec::as_slice) };
        let own = match &files.certificate {
            Some((certificate, key)) => {
                let own = identity::read(&file(1, certificate), &file(2, key))?;
                identity::check_time(certificate, &own)?;
                Some(own)
            }
            None => None,
        };
        let authorities = Arc::new(Authorities::read(&file(0, &files.ca))?);
        Ok(Dialler { authorities, identity: own, server_name: files.server_name.clone() })
    }

    /// [`refresh`](Credentials::refresh), on a thread that may wait for the disk.
    async fn dialler(self: &Arc<Self>) -> Result<Dialler, String> {
        let credentials = Arc::clone(self);
        tokio::task::spawn_blocking(move || credentials.refresh()).await.map_err(|error| error.to_string())
    }

    /// The present files, or the last ones that could be used.
    fn refresh(&self) -> Dialler {
        let contents: Result<Vec<_>, _> = self.files.paths().map(read).collect();
        let mut loaded = lock(&self.loaded);
        let renewed = contents.and_then(|contents| match contents == loaded.0 {
            true => Ok(None),
            false => Self::load(&self.files, &contents).map(|dialler| Some((contents, dialler))),
        });
        match renewed {
            Ok(Some(renewed)) => *loaded = renewed,
            Ok(None) => {}
            Err(why) => {
                tracing::warn!("failed to reload the TLS files, so the previous files remain in use: {why}")
            }
        }
        loaded.1.clone()
    }
}

impl Security {
    /// Reads the files.
    pub(crate) fn of_client(files: ClientTls) -> Result<Self, TlsError> {
        let contents = files.paths().map(read).collect::<Result<Vec<_>, _>>()?;
        let dialler = Credentials::load(&files, &contents)?;
        Ok(Self::Client(Arc::new(Credentials { files, loaded: Mutex::new((contents, dialler)) })))
    }

    /// Opens a connection for something else than gRPC of a client, which servers must refuse.
    #[cfg(test)]
    pub(crate) async fn open_as(&self, purpose: Purpose, address: &str) -> Result<Stream, String> {
        let Self::Client(credentials) = self else { panic!("not a client") };
        let socket = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
        let stream = credentials.refresh().connect(address, purpose, buffered(socket)).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// Secures a connection to `address` for gRPC.
    pub(crate) async fn secure(&self, address: &str, socket: TcpStream) -> Result<Stream, String> {
        let stream = match self {
            Self::Plain => return Ok(Stream::Plain(socket)),
            Self::Client(credentials) => {
                credentials.dialler().await?.connect(address, Purpose::Client, buffered(socket)).await?
            }
            Self::Node(tls) => return tls.call(address, socket).await,
        };
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// [`secure`](Security::secure) for a pipeline on plain frames; `None`: the server has said in the handshake that it takes
    /// none.
    pub(crate) async fn secure_for_frames(&self, address: &str, socket: TcpStream) -> Result<Option<Stream>, String> {
        let Self::Client(credentials) = self else { return self.secure(address, socket).await.map(Some) };
        // Without `h2`, a server that knows no frames would end the handshake with an alert, and log it.
        let offered = [CLIENT_FRAMES, Purpose::Client.protocol()];
        let stream = credentials.dialler().await?.connect_offering(address, &offered, buffered(socket)).await?;
        let takes_frames = stream.get_ref().1.alpn_protocol() == Some(CLIENT_FRAMES);
        Ok(takes_frames.then(|| Stream::Tls(Box::new(stream.into()))))
    }
}
