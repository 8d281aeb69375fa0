//! Accepts connections and finds out who opened them, and for which protocol.

pub(super) mod accept;
pub(super) mod authority;
pub(super) mod caller;
pub(super) mod descriptors;
pub(super) mod http2;
pub mod port;
pub(super) mod refusal;
