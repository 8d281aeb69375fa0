//! The outcome of a command, which is returned to the caller that proposed it.

use bytes::Bytes;

use super::codec::{self, Item, codec};
use super::{KvRecord, KvReject};
use crate::Result;

/// The result of one applied command, which is identical on every replica. `revision` is the store's revision after the command.
/// A command that changes nothing does not advance it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KvOutcome {
    /// The key was set.
    Put {
        /// The store's revision after the command.
        revision: u64,
    },
    /// The key was deleted, or did not exist.
    Deleted {
        /// The store's revision after the command.
        revision: u64,
        /// Whether the key existed.
        existed: bool,
    },
    /// The result of a compare-and-swap.
    Cas {
        /// The store's revision after the command.
        revision: u64,
        /// Whether the key had the expected value, and was changed.
        succeeded: bool,
        /// On failure, the key's current value, or `None` if it does not exist. Always `None` on success.
        current: Option<Bytes>,
    },
    /// The command was rejected and changed nothing.
    Rejected(KvReject),
    /// The result of a `PutWith` or `DeleteRange` command.
    Done {
        /// The store's revision after the command.
        revision: u64,
        /// The result of the operation.
        result: KvOpResult,
    },
    /// The result of a transaction.
    Txn {
        /// The store's revision after the transaction. All of its changes share this revision.
        revision: u64,
        /// Whether all comparisons succeeded, in which case `then` was executed.
        succeeded: bool,
        /// The results of the executed operations, in order.
        results: Vec<KvOpResult>,
    },
    /// A lease was created.
    LeaseGranted {
        /// The store's revision after the command.
        revision: u64,
        /// The lease id.
        id: u64,
        /// The time to live, in milliseconds.
        ttl_ms: u64,
    },
    /// The result of a `LeaseRevoke` or `LeaseExpire` command.
    LeasesEnded {
        /// The store's revision after the command.
        revision: u64,
        /// The number of leases removed.
        leases: u64,
        /// The number of keys deleted with them.
        keys: u64,
    },
    /// Leases were renewed.
    LeasesKept {
        /// The store's revision after the command.
        revision: u64,
        /// The new time to live of each requested lease, in milliseconds and in request order. 0 means that the lease no longer
        /// exists.
        ttls_ms: Vec<u64>,
    },
    /// The remaining times of leases were recorded.
    LeasesNoted {
        /// The store's revision after the command.
        revision: u64,
        /// The number of listed leases that were unchanged since the leader observed them.
        leases: u64,
    },
    /// A session was opened.
    SessionOpened {
        /// The store's revision after the command.
        revision: u64,
        /// The session id.
        session: u64,
        /// How many sequence numbers may be in use at once, starting from the lowest unacknowledged one.
        window: u64,
    },
    /// The session was closed, or did not exist.
    SessionClosed {
        /// The store's revision after the command.
        revision: u64,
        /// Whether the session existed.
        existed: bool,
    },
    /// The session limit was set.
    SessionLimitSet {
        /// The store's revision after the command.
        revision: u64,
        /// The limit.
        limit: u32,
        /// The number of sessions evicted to meet the limit.
        evicted: u64,
    },
    /// The access control settings were updated.
    AccessChanged {
        /// The store's revision, which this command does not advance.
        revision: u64,
        /// Whether the command created the user, with the secrets that it carried.
        created: bool,
    },
    /// A member's URLs were recorded.
    Advertised {
        /// The store's revision.
        revision: u64,
    },
    /// The result of a `HistoryLimit` or `Compact` command.
    HistoryKept {
        /// The store's revision, which this command does not advance.
        revision: u64,
        /// The retention time in milliseconds. 0 means until compacted, and `None` means that history is off.
        keep_ms: Option<u64>,
        /// The oldest readable revision, or 0 if history is off.
        first_revision: u64,
    },
    /// An application was installed or upgraded, or already had that version.
    AppInstalled {
        /// The store's revision, which this command does not advance.
        revision: u64,
        /// The active version.
        version: u32,
    },
    /// An application ran a command.
    AppCalled {
        /// The store's revision after the command.
        revision: u64,
        /// False if the application returned an error, in which case the command changed no key.
        succeeded: bool,
        /// The command's output, or the application's error.
        output: Bytes,
    },
    /// An application's timers ran, each at its own revision.
    AppFired {
        /// The store's revision after the last timer.
        revision: u64,
        /// The number of timers that ran.
        fired: u64,
        /// How many of them panicked or exceeded a limit.
        failed: u64,
    },
    /// The effects of an application's commands were applied. Only the leader sees this outcome.
    AppApplied {
        /// The encoded outcome of each command.
        outcomes: Vec<Bytes>,
    },
    /// The entry was made for another state of the application, and changed nothing. The leader handles the request again.
    AppStale,
}

/// The result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KvOpResult {
    /// The key was set.
    Put {
        /// The lease that the key is now attached to, or 0 for none.
        lease: u64,
        /// The previous record, if it was requested and the key existed.
        prev: Option<KvRecord>,
    },
    /// The keys were deleted.
    Deleted {
        /// The number of keys deleted.
        deleted: u64,
        /// The deleted records in key order, if they were requested.
        prev: Vec<KvRecord>,
    },
    /// Records were read.
    Range {
        /// The records, in the requested order.
        records: Vec<KvRecord>,
        /// Whether the range has more records after this page.
        more: bool,
    },
    /// Keys were counted.
    Count {
        /// The number of keys in the range.
        count: u64,
    },
    /// Records were read, and all keys in the range were counted.
    Counted {
        /// The records, in the requested order.
        records: Vec<KvRecord>,
        /// Whether the range has more records after this page.
        more: bool,
        /// The number of keys in the range.
        count: u64,
    },
    /// The result of a nested transaction.
    Txn {
        /// Whether all comparisons succeeded, in which case `then` was executed.
        succeeded: bool,
        /// The results of the executed operations, in order.
        results: Vec<KvOpResult>,
    },
}

const SUBJECT: &str = "key-value outcome";

codec! { enum KvOutcome "{} of kind" {
    1 = Put { revision },
    2 = Deleted { revision, existed },
    3 = Cas { revision, succeeded, current },
    4 = Rejected(reject),
    5 = Done { revision, result },
    6 = Txn { revision, succeeded, results },
    7 = LeaseGranted { revision, id, ttl_ms },
    8 = LeasesEnded { revision, leases, keys },
    9 = LeasesKept { revision, ttls_ms },
    10 = LeasesNoted { revision, leases },
    11 = SessionOpened { revision, session, window },
    12 = SessionClosed { revision, existed },
    13 = SessionLimitSet { revision, limit, evicted },
    14 = AccessChanged { revision, created },
    15 = HistoryKept { revision, keep_ms, first_revision },
    16 = Advertised { revision },
    17 = AppInstalled { revision, version },
    18 = AppCalled { revision, succeeded, output },
    19 = AppFired { revision, fired, failed },
    20 = AppApplied { outcomes },
    21 = AppStale,
} }

impl KvOutcome {
    /// Encodes the outcome: the command envelope (see [`KvCommand::encode`](super::KvCommand::encode)), then the fields in
    /// declaration order. A rejection starts with a code byte. An operation result starts with a kind byte (1 put, 2 deleted, 3
    /// range, 4 count, 5 counted range, 6 transaction).
    pub fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    /// Appends the output of [`encode`](KvOutcome::encode) to `out`.
    pub fn append_to(&self, out: &mut Vec<u8>) {
        codec::append(self, out);
    }

    /// Decodes the output of [`encode`](KvOutcome::encode), copying `bytes` once.
    ///
    /// # Errors
    /// Returns `Unsupported` for a newer version, an unknown kind or an unknown flag, and `Corrupt` for malformed bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        Self::decode_bytes(Bytes::copy_from_slice(bytes))
    }

    /// Like [`decode`](KvOutcome::decode), but values are slices of `bytes`.
    ///
    /// # Errors
    /// The same as for [`decode`](KvOutcome::decode).
    pub fn decode_bytes(bytes: Bytes) -> Result<Self> {
        codec::decode(&bytes, SUBJECT)
    }
}

codec! { enum KvOpResult "{}: result" {
    1 = Put { lease, prev },
    2 = Deleted { deleted, prev },
    3 = Range { more, records },
    4 = Count { count },
    5 = Counted { more, records, count },
    6 = Txn { succeeded, results },
} }

impl Item for KvOpResult {
    const LEN_MIN: usize = 6;
}
