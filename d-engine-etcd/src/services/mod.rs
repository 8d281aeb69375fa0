//! etcd's methods, as functions from request to response. None of them knows gRPC or JSON.

pub(crate) mod auth;
mod claim;
pub(crate) mod cluster;
pub(crate) mod coordination;
mod cursor;
mod events;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod maintenance;
mod order;
mod password;
pub(crate) mod range;
mod scratch;
mod selection;
pub(crate) mod txn;
pub(crate) mod watch;

pub(crate) use events::WatchReply;
pub(crate) use selection::{Measured, RESPONSE_BYTES_MAX, Records};

/// A response whose long lists of records are read while it is sent.
pub(crate) struct Streamed<T> {
    /// The response, with those lists left empty.
    pub(crate) message: T,
    /// Each list with its position in the response, in ascending order. In a transaction, only ranges have a position.
    pub(crate) lists: Vec<(usize, Measured)>,
}

impl<T> Streamed<T> {
    /// For a response that has one list.
    fn new(message: T, list: Option<Measured>) -> Self {
        Self { message, lists: list.into_iter().map(|list| (0, list)).collect() }
    }
}
