//! Sends reads to etcd: authenticates, and fails over to the next member.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use d_engine_core::sync::lock;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::{ImportError, Source, dial};
use crate::proto::etcdserverpb::AuthenticateRequest;
use crate::proto::etcdserverpb::auth_client::AuthClient;

/// The pause before each pass over the members. Together they outlast an election at etcd's default timeout.
const PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_millis(500), Duration::from_secs(2)];

/// The members of one etcd.
pub(super) struct Connection<'a> {
    source: &'a Source,
    /// One for each endpoint of `source`.
    channels: Vec<Channel>,
    /// The member that answered last.
    preferred: AtomicUsize,
    login: Mutex<Arc<Login>>,
}

/// The token, once there was a login; `None` within: etcd needs none. Concurrent calls share one login, which costs etcd a bcrypt.
type Login = OnceCell<Option<AsciiMetadataValue>>;

impl<'a> Connection<'a> {
    pub(super) fn new(source: &'a Source) -> Result<Self, ImportError> {
        if source.endpoints.is_empty() {
            return Err(ImportError::InvalidSource("no etcd endpoint was specified".to_owned()));
        }
        let channels = source.endpoints.iter().map(|url| dial::channel(url, source));
        let channels = channels.collect::<Result<_, _>>().map_err(ImportError::InvalidSource)?;
        Ok(Self { source, channels, preferred: AtomicUsize::new(0), login: Mutex::default() })
    }

    /// Sends `message` by `send` until a member answers or refuses it.
    pub(super) async fn call<M: Clone, R, F: Future<Output = Result<Response<R>, Status>>>(
        &self,
        message: M,
        send: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<R, ImportError> {
        let mut failures = BTreeMap::new();
        for pause in PAUSES {
            sleep(pause).await;
            let first = self.preferred.load(Ordering::Relaxed);
            for member in (first..self.channels.len()).chain(0..first) {
                let (channel, login) = (&self.channels[member], Arc::clone(&self.login()));
                let mut request = Request::new(message.clone());
                let attempt = async {
                    if let Some(token) = login.get_or_try_init(|| self.authenticate(channel.clone())).await? {
                        request.metadata_mut().insert("token", token.clone());
                    }
                    send(channel.clone(), request).await
                };
                let why = match timeout(self.source.timeout, attempt).await {
                    Ok(Ok(response)) => {
                        self.preferred.store(member, Ordering::Relaxed);
                        return Ok(response.into_inner());
                    }
                    Ok(Err(status)) => self.transient_cause(status)?,
                    Err(_) => format!("no response within {:?}", self.source.timeout),
                };
                failures.insert(member, format!("{}: {why}", self.source.endpoints[member]));
            }
        }
        Err(ImportError::Unreachable(failures.into_values().collect::<Vec<_>>().join("; ")))
    }

    /// Whether etcd has issued a token, which it does only while authentication is enabled.
    pub(super) fn is_logged_in(&self) -> bool {
        self.login().get().is_some_and(Option::is_some)
    }

    async fn authenticate(&self, channel: Channel) -> Result<Option<AsciiMetadataValue>, Status> {
        let Some((name, password)) = self.source.user.clone() else { return Ok(None) };
        let token = match AuthClient::new(channel).authenticate(AuthenticateRequest { name, password }).await {
            Err(status) if status.message().ends_with("authentication is not enabled") => return Ok(None),
            response => response?.into_inner().token,
        };
        token.parse().map(Some).map_err(|_| Status::internal("etcd issued a token that contains non-ASCII characters"))
    }

    /// The cause of a failure that another attempt may not meet; any other one is the error. Forgets an expired token.
    fn transient_cause(&self, status: Status) -> Result<String, ImportError> {
        // Only failures of the transport have a source, and their own text is "transport error".
        let transport = std::iter::successors(status.source(), |&error| error.source()).last();
        match (transport.map(ToString::to_string), status.code()) {
            (Some(cause), Code::Unavailable) => Ok(cause),
            (Some(cause), _) => Ok(format!("{cause} (etcd may require HTTPS or a client certificate)")),
            (None, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled) => Ok(status.message().to_owned()),
            (None, Code::Unauthenticated) => {
                *self.login() = Arc::default();
                Ok(status.message().to_owned())
            }
            (None, Code::Unimplemented) => Ok("the server does not support the etcd v3 API".to_owned()),
            (None, _) if status.message().ends_with("not supported for learner") => Ok(status.message().to_owned()),
            (None, _) => Err(ImportError::Refused(status)),
        }
    }

    fn login(&self) -> MutexGuard<'_, Arc<Login>> {
        lock(&self.login)
    }
}
