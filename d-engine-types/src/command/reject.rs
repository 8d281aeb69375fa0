//! The reasons why a command is rejected.

use bytes::Bytes;

use super::codec::codec;
use super::{AccessError, AppError};

/// The reason why a command was rejected. A rejected command changes nothing, and would be rejected again in the same state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KvReject {
    /// The command is malformed.
    #[error("malformed key-value command: {why}")]
    Malformed {
        /// What is wrong with the command.
        why: String,
    },
    /// The key is empty.
    #[error("the key is empty; a key must be at least one byte long")]
    EmptyKey,
    /// The key is longer than [`MAX_KEY_LEN`](super::MAX_KEY_LEN).
    #[error("the key is {len} bytes long; the maximum is {limit}")]
    KeyTooLarge {
        /// Its length in bytes.
        len: u64,
        /// The maximum length allowed.
        limit: u64,
    },
    /// A value is longer than the server accepts.
    #[error("the value is {len} bytes long; the maximum on this server is {limit}")]
    ValueTooLarge {
        /// Its length in bytes.
        len: u64,
        /// The maximum length allowed.
        limit: u64,
    },
    /// A transaction has too many comparisons, or too many operations in one branch. The default limit is
    /// [`MAX_TXN_OPS`](super::MAX_TXN_OPS).
    #[error(
        "the transaction has too many comparisons or too many operations in one branch (found {len}, maximum {limit})"
    )]
    TxnTooLarge {
        /// Its length.
        len: u64,
        /// The maximum length allowed.
        limit: u64,
    },
    /// A transaction would write a key twice.
    #[error("the transaction writes the same key twice: {}; use a separate transaction for each write", .key.escape_ascii())]
    DuplicateKey {
        /// The key.
        key: Bytes,
    },
    /// A put asked to keep the value or lease of a key that does not exist.
    #[error("cannot keep the current value or lease of key {}: the key does not exist", .key.escape_ascii())]
    KeyNotFound {
        /// The key.
        key: Bytes,
    },
    /// The lease does not exist: it expired, was revoked, or was never granted.
    #[error("lease {id} does not exist; it expired, was revoked, or was never granted")]
    LeaseNotFound {
        /// The lease.
        id: u64,
    },
    /// The requested lease id is already in use.
    #[error("lease {id} already exists; choose another id, or pass 0 to let the cluster assign one")]
    LeaseExists {
        /// The lease.
        id: u64,
    },
    /// The time to live is out of range.
    #[error("invalid lease TTL of {ttl_ms} ms; it must be between 1 and {limit_ms} ms")]
    InvalidTtl {
        /// The requested time to live, in milliseconds.
        ttl_ms: u64,
        /// The maximum time to live, in milliseconds.
        limit_ms: u64,
    },
    /// The command lists more than [`MAX_LEASES`](super::MAX_LEASES) leases.
    #[error("the command lists {len} leases; the maximum is {limit}")]
    TooManyLeases {
        /// The number of leases in the command.
        len: u64,
        /// The maximum number allowed.
        limit: u64,
    },
    /// The session was closed, evicted or never opened. It is no longer known whether its earlier commands were applied.
    #[error("session {session} no longer exists; open a new session")]
    SessionExpired {
        /// The session.
        session: u64,
    },
    /// The command's sequence number is outside the session's window.
    #[error(
        "sequence number {sequence} is outside the session's window ({lowest} to {highest}). Results for lower numbers \
         have been discarded; to use higher numbers, acknowledge the earlier results first"
    )]
    OutOfWindow {
        /// The command's sequence number.
        sequence: u64,
        /// The lowest acceptable sequence number.
        lowest: u64,
        /// The highest acceptable sequence number.
        highest: u64,
    },
    /// The previous records requested in the outcome exceed the size limit.
    #[error(
        "the previous values in the response would exceed the limit of {limit} bytes; retry without requesting them, \
         or select fewer keys"
    )]
    ResultTooLarge {
        /// The maximum total size, in bytes.
        limit: u64,
    },
    /// The change to the access control settings is not allowed.
    #[error(transparent)]
    Access(AccessError),
    /// The revision is no longer readable, or has already been compacted.
    #[error("revision {revision} has been compacted; the oldest readable revision is {first_revision}")]
    Compacted {
        /// The requested revision.
        revision: u64,
        /// The oldest readable revision.
        first_revision: u64,
    },
    /// The revision is in the future.
    #[error("revision {revision} is in the future; the store is at revision {current}")]
    FutureRevision {
        /// The requested revision.
        revision: u64,
        /// The store's current revision.
        current: u64,
    },
    /// Past revisions cannot be read because history is off.
    #[error("history is off, so only the current revision can be read; to turn it on, run: d-engine history on")]
    NoHistory,
    /// A request to an application failed, or a command would write to its keys.
    #[error(transparent)]
    App(AppError),
}

codec! { enum KvReject "{}: rejection" {
    1 = Malformed { why },
    2 = EmptyKey,
    3 = KeyTooLarge { len, limit },
    4 = ValueTooLarge { len, limit },
    5 = TxnTooLarge { len, limit },
    6 = DuplicateKey { key },
    7 = KeyNotFound { key },
    8 = LeaseNotFound { id },
    9 = LeaseExists { id },
    10 = InvalidTtl { ttl_ms, limit_ms },
    11 = TooManyLeases { len, limit },
    12 = SessionExpired { session },
    13 = OutOfWindow { sequence, lowest, highest },
    14 = ResultTooLarge { limit },
    15 = Access(why),
    16 = Compacted { revision, first_revision },
    17 = FutureRevision { revision, current },
    18 = NoHistory,
    19 = App(why),
} }
