//! The payloads of application commands, and their errors.

use bytes::Bytes;

use super::codec::{Field, Source, codec};
use super::{KeySpan, KvCommand, KvReject};

/// The maximum number of timers that one [`AppFire`](super::KvCommand::AppFire) runs.
pub const MAX_TIMERS_FIRED: usize = 128;
/// The maximum number of an application's events that are kept.
pub const APP_EVENTS_KEPT: u64 = 10_000;
/// The maximum size of an application's row, event, timer command or output, in bytes.
pub const MAX_APP_VALUE_LEN: usize = 2 << 20;
const NAME_LEN_MAX: usize = 64;
const ONCE_KEY_LEN_MAX: usize = 256;

/// The inputs of a command that differ between nodes. The leader fills them in, so that every replica uses the same ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Stamp {
    /// The leader's wall-clock time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The seed of the command's random numbers.
    pub seed: u64,
    /// Whether the quota is exceeded. A call then fails if it would increase the size of the data.
    pub is_full: bool,
}

impl Stamp {
    /// Creates a stamp for a cluster that is within its quota.
    pub const fn new(time_ms: u64, seed: u64) -> Self {
        Self { time_ms, seed, is_full: false }
    }
}

codec! { struct Stamp { time_ms, seed, [is_full] } }

/// A command for an application, with the details that only the leader needs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct AppSubmission {
    /// The command, in the application's own encoding.
    pub command: Bytes,
    /// The first version of the application that understands the command, or 0 if the caller does not say.
    pub since: u32,
    /// The idempotency key: 1 to 256 bytes. A later call of the same user with this key returns the first result.
    pub key: Option<Bytes>,
    /// The node that receives the call sets this field.
    pub caller: AppCaller,
}

impl AppSubmission {
    /// Creates a call without any details.
    pub fn new(command: impl Into<Bytes>) -> Self {
        Self { command: command.into(), ..Self::default() }
    }

    /// Returns the request for the application `app`, in the shortest form that can express it.
    pub fn into_command(self, app: String) -> KvCommand {
        match self {
            Self { command, since: ..=1, key: None, caller: AppCaller::Anonymous } => {
                KvCommand::AppCall { stamp: Stamp::default(), app, command }
            }
            call => KvCommand::AppSubmit { app, call: Box::new(call) },
        }
    }

    pub(super) fn check(&self) -> Result<(), AppError> {
        match self.key.as_ref().map(Bytes::len) {
            None | Some(1..=ONCE_KEY_LEN_MAX) => Ok(()),
            Some(len) => Err(AppError::Misuse {
                why: format!("the idempotency key is {len} bytes long; use 1 to {ONCE_KEY_LEN_MAX} bytes"),
            }),
        }
    }
}

codec! { struct AppSubmission { command, since, key, caller } }

impl Field for Box<AppSubmission> {
    fn encoded_len(&self) -> usize {
        (**self).encoded_len()
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        (**self).encode_into(out);
    }

    fn decode_from(source: &mut Source<'_>) -> crate::Result<Self> {
        AppSubmission::decode_from(source).map(Self::new)
    }
}

/// The origin of an application's command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum AppCaller {
    /// A client while access control is off, or any caller of an application that runs on every replica.
    #[default]
    Anonymous,
    /// A client that has authenticated as this user.
    User(String),
    /// The process of a member. While access control is off, a client can claim this too.
    Local,
    /// One of the application's timers.
    Timer,
}

codec! { enum AppCaller "{}: caller" {
    1 = Anonymous,
    2 = User(name),
    3 = Local,
    4 = Timer,
} }

/// An admin's change to an application's data. Keys are relative to the application's [prefix](app_prefix).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AppEdit {
    /// Inserts or replaces a row.
    SetRow {
        /// The row's key.
        key: Bytes,
        /// Its value, in the application's own encoding.
        value: Bytes,
    },
    /// Deletes a row.
    DeleteRow {
        /// The row's key.
        key: Bytes,
    },
    /// Removes a waiting or parked timer.
    CancelTimer {
        /// The timer's name.
        name: String,
    },
    /// Makes a parked timer due.
    RetryTimer {
        /// The timer's name.
        name: String,
    },
}

codec! { enum AppEdit "{}: edit" {
    1 = SetRow { key, value },
    2 = DeleteRow { key },
    3 = CancelTimer { name },
    4 = RetryTimer { name },
} }

/// The state of an application on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct AppStatus {
    /// The application's name.
    pub name: String,
    /// The version whose behaviour the cluster uses, or 0 if the application is not installed yet.
    pub active_version: u32,
    /// The version of the node's build.
    pub node_version: u32,
    /// The time of the latest command, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number that the next event will get.
    pub next_event: u64,
    /// No timer is due before this time, in milliseconds since the Unix epoch. `None` if no timer is waiting.
    pub next_timer_ms: Option<u64>,
}

codec! { struct AppStatus { name, active_version, node_version, time_ms, next_event, next_timer_ms } }

/// The reason why a request to an application failed. The request changed no row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AppError {
    /// The node was not started with this application.
    #[error("the application '{name}' is not running; check its name, and start every member with it")]
    NotRunning {
        /// The requested name.
        name: String,
    },
    /// The application cannot decode the command or query.
    #[error("the application cannot decode the request: {why}; check that the client and the nodes use the same types")]
    Undecodable {
        /// The decoder's message.
        why: String,
    },
    /// The command was introduced by a version that is not active yet.
    #[error(
        "the command requires version {needed} of the application, but version {active} is active; deploy the new \
         version on every member, then upgrade the application"
    )]
    TooNew {
        /// The first version that understands the command.
        needed: u32,
        /// The active version.
        active: u32,
    },
    /// The application's code panicked. The message is not included, because it can differ between replicas.
    #[error("the application panicked, so the request changed no data; see the node's output for the panic message")]
    Panicked,
    /// The application broke a rule of the engine, such as a size or time limit.
    #[error("{why}")]
    Misuse {
        /// The rule.
        why: String,
    },
    /// A key-value command would write to the application's keys.
    #[error("the keys with the prefix {prefix} belong to an application, and only its commands can change them")]
    Reserved {
        /// The application's prefix.
        prefix: String,
    },
    /// The application cannot be installed, because other keys have its prefix.
    #[error("cannot install the application: keys with its prefix {prefix} exist; delete them, or rename it")]
    PrefixInUse {
        /// The application's prefix.
        prefix: String,
    },
    /// A version cannot be activated, because a member lacks it or does not respond.
    #[error("{why}")]
    MemberBehind {
        /// Which member, and what to do about it.
        why: String,
    },
    /// The requested events are no longer kept.
    #[error("the events before number {first} have been discarded; query the current state, then subscribe again")]
    EventsDiscarded {
        /// The oldest event that is kept.
        first: u64,
    },
    /// The leader's clock disagrees with those of the other voters.
    #[error("{why}")]
    ClockSkew {
        /// Which clocks differ, and what to do about it.
        why: String,
    },
    /// The command would increase the size of the data while the quota is exceeded. Callers never receive this variant: they get
    /// `Reason::QuotaExceeded`, as for any other write.
    #[error(
        "the command would add data, and the quota is exceeded; run commands that remove data, add memory, or raise \
         limits.max_data_bytes"
    )]
    QuotaExceeded,
}

codec! { enum AppError "{}: application error" {
    1 = NotRunning { name },
    2 = Undecodable { why },
    3 = TooNew { needed, active },
    4 = Panicked,
    5 = Misuse { why },
    6 = Reserved { prefix },
    7 = PrefixInUse { prefix },
    8 = MemberBehind { why },
    9 = EventsDiscarded { first },
    10 = ClockSkew { why },
    11 = QuotaExceeded,
} }

impl From<AppError> for KvReject {
    fn from(why: AppError) -> Self {
        Self::App(why)
    }
}

/// Returns the prefix of an application's keys, `app/NAME/`.
pub fn app_prefix(app: &str) -> String {
    ["app/", app, "/"].concat()
}

/// Returns the key of an application's event: `app/NAME/.events/`, followed by the number as 20 decimal digits.
pub fn app_event_key(app: &str, number: u64) -> Bytes {
    format!("app/{app}/.events/{number:020}").into()
}

pub(super) fn app_span(app: &str) -> KeySpan {
    KeySpan::prefix(app_prefix(app))
}

/// Checks that `name` is a valid name for an application.
///
/// # Errors
/// Returns `Misuse` unless it consists of 1 to 64 ASCII letters, digits, dots, hyphens and underscores.
pub fn check_app_name(name: &str) -> Result<(), AppError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let why = format!("invalid application name; use 1 to {NAME_LEN_MAX} ASCII letters, digits, '.', '-' and '_'");
    Err(AppError::Misuse { why })
}
