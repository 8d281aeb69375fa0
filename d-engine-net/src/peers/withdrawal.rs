//! Keeps a node off the network between peers while another process has its identity, or after it has failed.

use std::sync::{Arc, Mutex};

use super::outbound::SocketWriter;
use crate::sync::lock;

/// Why this node neither opens nor accepts connections between peers.
#[derive(Default)]
pub(crate) struct Withdrawal(Mutex<State>);

#[derive(Default)]
struct State {
    /// The reason that the node itself has given.
    requested: Option<String>,
    /// A peer's refusal of this process as a duplicate. It is final, because this data directory is an old copy from then on.
    duplicate: Option<String>,
    /// The connections of such refusals. A peer keeps its alarm raised until its connection closes.
    refused: Vec<Arc<SocketWriter>>,
}

impl Withdrawal {
    pub(super) fn reason(&self) -> Option<String> {
        let state = lock(&self.0);
        state.duplicate.clone().or_else(|| state.requested.clone())
    }

    pub(super) fn duplicate(&self) -> Option<String> {
        lock(&self.0).duplicate.clone()
    }

    /// Sets or clears the node's own reason, and returns whether it has changed.
    pub(super) fn request(&self, why: Option<&str>) -> bool {
        std::mem::replace(&mut lock(&self.0).requested, why.map(str::to_owned)).as_deref() != why
    }

    pub(super) fn note_duplicate(&self, why: &str, connection: Arc<SocketWriter>) {
        let mut state = lock(&self.0);
        state.duplicate.get_or_insert_with(|| why.to_owned());
        state.refused.push(connection);
    }

    pub(super) fn close_connections(&self) {
        lock(&self.0).refused.clear();
    }
}
