//! Tells `status` and `doctor` why a node cannot start while its repair is waiting.

use std::sync::{Arc, Mutex};

use d_engine_api::FailureKind;
use d_engine_net::{PeerSink, Peers, serve};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::bootstrap_probe::Starting;
use crate::NodeConfig;
use crate::lifecycle::start::{bind, hello};
use crate::util::sync::lock;

/// Serves the reason on the node's port, across the attempts of a program that retries the start.
///
/// A start that was given a clone hides the notice while it needs the port. Dropping the last clone closes the port.
#[derive(Clone, Default)]
pub struct RepairNotice(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Empty until the notice is first shown.
    why: Arc<Mutex<String>>,
    /// Dropping the sender stops the server.
    server: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

impl RepairNotice {
    /// Starts to serve `why`, or replaces the previous reason. Does nothing if the port is unavailable.
    pub async fn show(&self, config: &NodeConfig, why: &str) {
        why.clone_into(&mut lock(&self.0.why));
        self.resume(config).await;
    }

    /// Serves the latest reason again, if there is one.
    pub(crate) async fn resume(&self, config: &NodeConfig) {
        let Some(service) = self.service(config).filter(|_| lock(&self.0.server).is_none()) else { return };
        let (Some(address), Ok(tls)) = (&config.node.listen, config.load_tls()) else { return };
        let Ok((listener, _)) = bind(address).await else { return };
        let (own, sink): (_, PeerSink) = (watch::channel(hello(config)).1, Arc::new(drop));
        let peers = Arc::new(match tls {
            Some(tls) => Peers::secured(own, sink, tls),
            None => Peers::start(own, sink),
        });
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

    pub(super) fn service(&self, config: &NodeConfig) -> Option<Starting> {
        let service = || Starting { node: config.node.id, why: Arc::clone(&self.0.why), kind: FailureKind::Damaged };
        (!lock(&self.0.why).is_empty()).then(service)
    }
}
