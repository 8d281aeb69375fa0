//! Renews the data directory's [location](crate::data_dir::location), so that a copy is recognised even if it is written over the original.

use std::sync::Arc;
use std::time::Duration;

use crate::node_core::NodeCore;
use crate::node_core::tasks::Rounds;
use crate::util::threads::spawn_blocking;

const INTERVAL: Duration = Duration::from_secs(10);
/// A copy that has caught up must soon stop counting as one, or its next start waits for the other members again.
const INTERVAL_IN_DOUBT: Duration = Duration::from_millis(50);
/// How long the disk may delay the next step of a shutdown.
const LAST_RENEWAL_MAX: Duration = Duration::from_secs(2);

pub(super) async fn renew(rounds: Rounds, mut is_in_doubt: bool) {
    while let Some(node) = rounds.after(if is_in_doubt { INTERVAL_IN_DOUBT } else { INTERVAL }).await {
        is_in_doubt = node.view.status().doubt.is_some();
        if is_in_doubt {
            continue;
        }
        let renewal = renew_once(&node);
        drop(node);
        renewal.await;
    }
}

pub(crate) async fn renew_at_shutdown(node: &NodeCore) {
    let _ = tokio::time::timeout(LAST_RENEWAL_MAX, renew_once(node)).await;
}

fn renew_once(node: &NodeCore) -> impl Future<Output = ()> + use<> {
    let location = node.location.as_ref().map(Arc::clone);
    let status = node.view.status();
    async move {
        if let Some(location) = location {
            let _ = spawn_blocking(move || location.renew(&status)).await;
        }
    }
}
