//! The node's background tasks for access control.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_core::command::AccessControl;

use super::admin_recovery;
use crate::node_core::NodeCore;

/// The maximum time for which an open connection or a watch outlives its token.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

impl NodeCore {
    /// Starts the tasks, if the state machine has users. A volatile node does not own a data directory.
    pub(crate) fn maintain_credentials(self: &Arc<Self>, is_volatile: bool) {
        let Some(control) = self.access_control() else { return };
        self.spawn(expire_tokens(Arc::downgrade(&control)));
        if !is_volatile {
            self.spawn(admin_recovery::serve(Arc::downgrade(self), self.config.node.data_dir.clone()));
        }
    }
}

async fn expire_tokens(control: Weak<AccessControl>) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let Some(control) = control.upgrade() else { return };
        control.remove_expired();
    }
}
