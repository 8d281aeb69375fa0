//! Watches: requests, and the messages to a watcher.

use bytes::Bytes;

use super::codec::{self, Field, Item, Source, begin, codec, open};
use super::{KeySpan, KvRecord, KvReject};
use crate::Result;

/// A request to watch a range of keys. Every change is delivered once, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct KvWatch {
    /// The range of keys.
    pub span: KeySpan,
    /// The first revision to deliver, or 0 to deliver only changes made after the watch starts.
    pub from_revision: u64,
    /// Whether events include the previous record.
    pub prev: bool,
    /// Whether to send periodic progress messages while nothing changes.
    pub progress: bool,
}

/// A message to a watcher. Revisions never decrease.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchMessage {
    /// The watch has started. This is the first message, unless the watch is cancelled immediately.
    Created {
        /// The store's revision. Events start after it, or at the requested revision.
        revision: u64,
    },
    /// Changes of one revision, in the order in which they were made.
    Changes {
        /// The revision.
        revision: u64,
        /// The changes.
        changes: Vec<KvChange>,
        /// Whether the next message has more changes from this revision.
        more: bool,
    },
    /// Every change up to this revision has been sent.
    Progress {
        /// The revision.
        revision: u64,
    },
    /// The watch was cancelled. This is the last message.
    Ended(WatchEnd),
}

/// The reason why a watch was cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchEnd {
    /// The requested changes, or the next ones to deliver, are no longer retained.
    #[error(
        "the changes before revision {first_revision} have been compacted; read the keys again, then watch from the \
         revision that the read returns"
    )]
    Compacted {
        /// The oldest revision whose changes may still be available.
        first_revision: u64,
    },
    /// The watcher did not consume its messages fast enough.
    #[error(
        "the watch was cancelled because the watcher fell too far behind; start a new watch from revision \
         {next_revision}"
    )]
    Slow {
        /// The revision to resume from. Some of its changes may already have been delivered.
        next_revision: u64,
    },
    /// The node is no longer serving requests, because it stopped, failed or was removed from the cluster.
    #[error("the node has stopped serving requests; resume the watch on another node")]
    Stopped,
}

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KvChange {
    /// The key was set.
    Put {
        /// The record after the change.
        record: KvRecord,
        /// The previous record, if it was requested and the key existed.
        prev: Option<KvRecord>,
    },
    /// The key was deleted, either by a command or along with its lease.
    Delete {
        /// The key.
        key: Bytes,
        /// The deleted record, if it was requested.
        prev: Option<KvRecord>,
    },
}

const REQUEST: &str = "watch request";
const MESSAGE: &str = "watch message";
const WATCH: u8 = 1;

codec! { struct KvWatch { span, from_revision, [prev, progress] } }

codec! { enum WatchMessage "{} of kind" {
    1 = Created { revision },
    2 = Changes { revision, more, changes },
    3 = Progress { revision },
    4 = Ended(end),
} }

codec! { enum WatchEnd "{}: end" {
    1 = Compacted { first_revision },
    2 = Slow { next_revision },
    3 = Stopped,
} }

codec! { enum KvChange "{}: change" {
    1 = Put { record, prev },
    2 = Delete { key, prev },
} }

impl Item for KvChange {
    const LEN_MIN: usize = 6;
}

impl KvWatch {
    /// Creates a watch for future changes in `span`. Set the fields for other options.
    pub const fn new(span: KeySpan) -> Self {
        Self { span, from_revision: 0, prev: false, progress: false }
    }

    /// Checks that the request is within the limits.
    ///
    /// # Errors
    /// Returns the first limit that the request violates.
    pub fn check(&self) -> Result<(), KvReject> {
        self.span.check()
    }

    /// Encodes the request: the command envelope with tag 1, then `start end? from u64 options u8`. Option bit 0 requests
    /// previous records, and bit 1 requests progress messages.
    pub fn encode(&self) -> Bytes {
        let mut out = begin(WATCH, self.encoded_len());
        self.encode_into(&mut out);
        out.into()
    }

    /// Decodes the output of [`encode`](KvWatch::encode). Keys are slices of `bytes`.
    ///
    /// # Errors
    /// Returns `Unsupported` for a newer version or an unknown kind, flag or option, and `Corrupt` for malformed bytes.
    pub fn decode_bytes(bytes: Bytes) -> Result<Self> {
        let (_, tag, reader) = open(&bytes, REQUEST, 0)?;
        let mut source = Source::new(&bytes, reader);
        if tag != WATCH {
            return Err(source.unknown("{} of kind", tag));
        }
        let watch = Self::decode_from(&mut source)?;
        source.reader.finish()?;
        Ok(watch)
    }
}

impl WatchMessage {
    /// Encodes the message: the command envelope, then the fields in declaration order. A change starts with a kind byte (1 put,
    /// 2 delete), and a cancellation starts with a byte for its reason.
    pub fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    /// Decodes the output of [`encode`](WatchMessage::encode). Keys and values are slices of `bytes`.
    ///
    /// # Errors
    /// Returns `Unsupported` for a newer version, an unknown kind or an unknown flag, and `Corrupt` for malformed bytes.
    pub fn decode_bytes(bytes: Bytes) -> Result<Self> {
        codec::decode(&bytes, MESSAGE)
    }
}

impl KvChange {
    /// The key.
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { record, .. } => &record.key,
            Self::Delete { key, .. } => key,
        }
    }

    /// Returns the encoded length, in bytes.
    pub fn encoded_len(&self) -> usize {
        Field::encoded_len(self)
    }
}
