//! Keeps the last disk space for the writes that can end a shortage.
//!
//! As with the quota, the leader rejects a write before it enters the log, so members of any version can follow.

use bytes::Bytes;
use d_engine_api::{ClientError, Result};
use d_engine_core::KvRequest;

use super::quota::adds_data;
use crate::host::room::Level;
use crate::node_core::NodeCore;

impl NodeCore {
    /// Rejects a key-value command that adds data if this node is the leader, and it or its quorum is short of space.
    pub(crate) fn check_space(&self, command: &Bytes) -> Result<()> {
        let is_rejected = self.view.space.is_short()
            && self.view.leader() == Some(self.id())
            && self.is_known_to_speak_key_value()
            && KvRequest::decode_bytes(command.clone()).is_ok_and(|request| adds_data(&request));
        if !is_rejected {
            return Ok(());
        }
        let nodes: Vec<_> = self.view.space.short_nodes(self.id()).iter().map(|node| format!("node {node}")).collect();
        // Clients and the etcd port recognise a full disk by the words "no space left".
        Err(ClientError::unavailable(format!(
            "the disk is full (no space left for more data on {}), so the write had no effect. Reads, deletes and compaction \
             are still served, and writes will resume automatically once there is room",
            nodes.join(" and ")
        )))
    }

    /// Describes this node's own shortage of space, if it has one.
    pub(crate) fn space_shortage(&self) -> Option<String> {
        let text = "no space left for more data, because the disk is nearly full; free space, enlarge the volume or delete keys";
        (self.view.space.room().level == Level::Short).then(|| text.to_owned())
    }
}
