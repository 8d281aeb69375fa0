//! The laws of stores whose data is on a server.
//!
//! They use trait objects, so that they are compiled once instead of once per store.

pub(crate) mod client;
pub(crate) mod control;
pub(crate) mod discards;
mod handle;
pub(crate) mod labels;
pub(crate) mod losses;
pub(crate) mod network;
pub(crate) mod outages;
pub(crate) mod owners;
pub(crate) mod proxy;
pub(crate) mod readers;
pub(crate) mod refusals;
pub(crate) mod rig;
pub(crate) mod store;

/// Defines the laws for a builder trait. The module must have a function `check_on_server`, which calls [`rig::check`].
macro_rules! server_laws {
    ($builder:ident) => {
        $crate::server::server_laws! { $builder:
            /// A store on a server works within a single-threaded runtime, outside any runtime, and under 64 concurrent reads.
            calls_work_on_any_thread = client::any_thread,
                "a node calls its stores from its own threads and from the program's runtime; run an async client on a \
                 private runtime, and wait for it without `block_on` or `block_in_place`";
            /// An option that holds a connection string or a password is declared as secret.
            the_connection_string_is_secret = client::secret,
                "the values of other options appear in listings, errors and the log";
            /// A copy of an open directory is refused, or takes the store over so that the first handle fails.
            a_copied_directory_has_one_writer = owners::copied,
                "a copy of the directory names the same data, and two nodes that share a store overwrite each other's writes";
            /// A handle fails if a copy of its directory has used the store while the handle was disconnected.
            a_reconnect_notices_another_owner = owners::reconnected,
                "a server crash can release a lock, and two nodes that share a store overwrite each other's writes";
            /// A store's label changes only if it is the expected one, is durable, and is independent of the store's contents.
            a_store_has_one_label = labels::exclusive,
                "the label decides which copy of a directory owns the store; two owners overwrite each other's writes";
            /// After a server crash, an open store has every successful write, or fails until it is reopened.
            an_open_store_survives_a_server_crash = outages::crashed,
                "a running node never repeats a write that has succeeded, so a store must not continue without it";
            /// While the server is down, calls return [`unavailable`](d_engine_core::Error::unavailable). They succeed once it is back.
            an_outage_is_unavailable_and_retryable = outages::stopped,
                "a node waits for its server only after `Error::unavailable`, and trusts every call that succeeds";
            /// If the server returns with old data or none, an open store fails with `Backend` until it is reopened.
            lost_writes_are_noticed = losses::while_open,
                "after a failover or a restore, a node that continues without its latest writes diverges or votes twice";
            /// If the server lacks the data that the directory names, opening fails with `Invalid` and changes nothing.
            missing_data_is_never_an_empty_store = losses::while_closed,
                "a wrong connection string must neither erase a node's vote nor make the node discard its directory";
            /// A store whose directory has a damaged file returns an error or its original contents.
            a_damaged_name_is_never_an_empty_store = losses::damaged_name,
                "a store that replaces an unreadable or unknown name silently loses all of its data";
            /// A store whose data is damaged in the server returns `Corrupt` or its original contents.
            damage_in_the_server_is_corrupt = losses::damaged_data,
                "a node repairs a store only if it returns `Corrupt`";
            /// A write to a full server fails with `NoSpace`, changes nothing, and succeeds once there is space.
            a_full_server_is_clean_and_retryable = refusals::full,
                "servers fill up in normal operation, and a node must resume automatically once space is freed";
            /// A write that the server rejects is an error. Unless it can be retried, later writes fail until the store is reopened.
            a_rejected_write_is_an_error = refusals::rejected,
                "a store that hides a failed write, or continues after one, no longer holds a prefix of its writes";
            /// A call whose request is cut short or whose response is lost stays atomic, and can be retried if its error says so.
            a_lost_connection_is_safe_to_retry = network::cut,
                "a connection can break at any moment, and a node repeats a call that returns `Error::unavailable`";
            /// A request that reaches the server after its retry and a later write changes nothing.
            a_late_write_changes_nothing = network::late,
                "a request on a lost connection can still arrive; number the writes and let the server refuse an old one, \
                 or wait until the old session has ended";
            /// A response that arrives after its call has timed out is not taken for that of a later call.
            a_late_response_is_discarded = network::stalled,
                "on a connection that is reused after a timeout, each call can get the previous call's response; \
                 close the connection, or match responses to requests";
            /// A write of thousands of items that loses its connection takes effect completely or not at all.
            a_large_write_is_all_or_nothing = network::large,
                "a node cannot detect a partial write; if a write needs several requests, commit them in one transaction";
            /// `get_many` and `get_entries` need fewer round trips than they return items.
            bulk_reads_share_round_trips = network::round_trips,
                "a node reads many keys or entries for each batch, and the default `get_many` sends one request per key";
            /// A store that is opened read-only shows the flushed data, refuses writes, creates nothing, and leaves its owner working.
            a_read_only_open_changes_nothing = readers::harmless,
                "`log check` and `snapshot save --dir` may be given a copy of a running member's directory";
            /// While its owner writes, a read-only store keeps showing the same data, or fails with `Locked`.
            a_read_only_store_shows_one_state = readers::consistent,
                "an archive is read in many calls, and must not mix the states of different moments";
            /// Stores are named, listed and attached consistently, and a discarded one is gone while the others are intact.
            a_discard_removes_only_its_store = discards::exact,
                "`store prune` discards the stores that an operator names, while other nodes use the server";
            /// A discard that loses its connection leaves the store complete, gone or listed as half discarded, and can be repeated.
            an_interrupted_discard_can_be_finished = discards::interrupted,
                "a part of a store must never be taken for its data, and must not stay on the server for ever";
        }
    };
    ($builder:ident: $($(#[$doc:meta])* $law:ident = $module:ident::$check:ident, $why:literal;)*) => {
        $(
            $(#[$doc])*
            pub async fn $law<B: $builder>(builder: &B, child: &$crate::Child) -> $crate::LawResult {
                let why = $crate::suite::law::Why($why);
                let check = $crate::server::$module::$check;
                check_on_server(builder, $crate::server::rig::ServerLaw { name: stringify!($law), why, child, check }).await
            }
        )*
    };
}
pub(crate) use server_laws;
