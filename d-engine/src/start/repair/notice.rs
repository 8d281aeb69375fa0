//! Tells `status` and `doctor` why a node cannot start while it waits for a repair, for disk space, for its store or for `init`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use d_engine_api::{FailureKind, NodeService, NodeStatus};
use d_engine_core::Error;
use d_engine_net::serve;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::probe::Starting;
use crate::apply::access_floor::AccessFloor;
use crate::event_loop::failures::kind_of;
use crate::start::ports::{hello, open_listeners};
use crate::transport::connector::Connector;
use crate::util::sync::lock;
use crate::{NodeConfig, StartupError};

/// Serves the reason on the node's port and on `http.listen`, across the attempts of a program that retries the start.
///
/// A start that was given a clone hides the notice while it needs the port. Dropping the last clone closes the port.
#[derive(Clone, Default)]
pub struct RepairNotice(Arc<Shared>);

#[derive(Default)]
struct Shared {
    has_run: bool,
    /// The builder has an authorizer, which the program's own copy of the configuration does not show.
    has_authorizer: AtomicBool,
    /// Unset until the notice is first shown.
    failure: OnceLock<Arc<Mutex<(FailureKind, String)>>>,
    /// Dropping the sender stops the server.
    server: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

impl RepairNotice {
    /// Creates the notice of a node that has run with this configuration, so that a backend's error is not a mistake in it.
    pub fn for_restart() -> Self {
        Self(Arc::new(Shared { has_run: true, ..Shared::default() }))
    }

    pub(crate) fn note_authorizer(&self, config: &NodeConfig) {
        self.0.has_authorizer.fetch_or(config.unlisted.authorizer.is_some(), Ordering::Relaxed);
    }

    /// If waiting can cure `error`, returns the reason for the wait, and serves it unless the port is unavailable.
    pub async fn show(&self, config: &NodeConfig, error: &StartupError) -> Option<String> {
        let has_run = self.0.has_run;
        let is_away = match error {
            StartupError::Storage { source: source @ Error::Shortage { .. }, .. } => has_run || source.is_unavailable(),
            // A store on its own volume can stay read-only while the data directory is writable.
            StartupError::Storage { source, .. } => {
                has_run && matches!(kind_of(source), FailureKind::Backend | FailureKind::ReadOnly)
            }
            // A server may hold the lock of the previous run until it notices the lost connection.
            StartupError::Locked { .. } => has_run,
            _ => false,
        };
        let (kind, why) = match error {
            _ if is_away => {
                let is_read_only =
                    matches!(error, StartupError::Storage { source, .. } if kind_of(source) == FailureKind::ReadOnly);
                let kind = if is_read_only { FailureKind::ReadOnly } else { FailureKind::Backend };
                (kind, format!("this node will start once its store is available: {error}"))
            }
            StartupError::NoCluster { .. } => (FailureKind::Other, error.to_string()),
            StartupError::RepairPending { .. } => (FailureKind::Damaged, error.to_string()),
            StartupError::Storage { source, .. } if kind_of(source) == FailureKind::DiskFull => (
                FailureKind::DiskFull,
                format!("the disk is full, and this node will start once there is room: {error}"),
            ),
            _ => return None,
        };
        let served = for_clients(config, self.0.has_authorizer.load(Ordering::Relaxed), kind, &why);
        let failure = || (kind, served.clone());
        *lock(self.0.failure.get_or_init(|| Arc::new(Mutex::new(failure())))) = failure();
        self.resume(config).await;
        Some(why)
    }

    /// Returns a service that reports the current reason, for another port of the node.
    pub fn stand_in(&self) -> Arc<dyn NodeService> {
        let starting = || Arc::new(Mutex::new((FailureKind::Other, "this node is starting".to_owned())));
        Arc::new(Starting { node: 0, failure: self.0.failure.get().map_or_else(starting, Arc::clone) })
    }

    /// Serves the latest reason again, if there is one.
    pub(crate) async fn resume(&self, config: &NodeConfig) {
        let Some(service) = self.service(config).filter(|_| lock(&self.0.server).is_none()) else { return };
        let Ok(connector) = Connector::of(config) else { return };
        let mut listening = config.clone();
        // A busy `http.listen` must not silence the node's own port.
        let listener = loop {
            match open_listeners(&mut listening).await {
                Ok(Some(listener)) => break listener,
                Err(_) if listening.http.listen.is_some() => listening.http.listen = None,
                _ => return,
            }
        };
        let peers = Arc::new(connector.peers(watch::channel(hello(config)).1, Arc::new(drop)));
        // To a founder, a handshake would make this node look empty.
        peers.shutdown().await;
        let (stop, stopped) = oneshot::channel();
        let server = async { drop(serve(listener, Arc::new(service), peers, async { drop(stopped.await) }).await) };
        *lock(&self.0.server) = Some((stop, tokio::spawn(server)));
    }

    /// Releases the port.
    pub(crate) async fn hide(&self) {
        let running = lock(&self.0.server).take();
        if let Some((stop, server)) = running {
            drop(stop);
            let _ = server.await;
        }
    }

    pub(crate) fn service(&self, config: &NodeConfig) -> Option<Starting> {
        self.0.failure.get().map(|failure| Starting { node: config.presumed_id(), failure: Arc::clone(failure) })
    }
}

/// A waiting node cannot authenticate anyone, so with access control it names only the kind of failure: `why` may quote data.
fn for_clients(config: &NodeConfig, has_authorizer: bool, kind: FailureKind, why: &str) -> String {
    let mut status = NodeStatus { failure: Some(why.to_owned()), ..NodeStatus::default() };
    if has_authorizer || AccessFloor::is_set_in(&config.node.data_dir) {
        status = status.into_public(kind);
    }
    status.failure.unwrap_or_default()
}
