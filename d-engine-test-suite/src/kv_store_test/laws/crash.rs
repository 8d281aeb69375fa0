//! Laws of crashes, damage and full disks.

use super::KvStoreBuilder;
use crate::crash::crash_laws;
use crate::kv_store_test::subject::Kv;

crash_laws! { KvStoreBuilder:
    /// A store is locked while another process has it open, and is unlocked when that process is killed.
    a_second_process_is_locked = second_process of Kv,
        "concurrent writes from two processes corrupt a store, and a stale lock prevents the node from \
         restarting";
    /// If a process dies at any point during the first open, the next process opens an empty store.
    a_crash_in_the_first_open_costs_nothing = first_open of Kv,
        "a node that crashes while creating its files must be able to restart without manual repair";
    /// When `flush` or `replace_all` returns, every file that the store depends on is synced.
    what_is_flushed_is_synced = synced of Kv,
        "the log is purged after flush() or replace_all() returns, so lost data cannot be recovered from \
         the log";
    /// If the data is on a server, the files that name it are created atomically, and synced before a flush returns.
    the_name_of_the_data_is_synced = name_is_synced of Kv,
        "a store that loses the name of its data in a power cut opens empty or not at all, although the server has \
         every write";
    /// Killing the process loses no flushed write and leaves no partial batch.
    kill_nine_loses_nothing_flushed = kill of Kv,
        "each batch updates the data and the last applied log id together, so it must be atomic; the log is purged \
         after a flush, so flushed batches must be durable";
    /// A copy of a paused process's directory, equivalent to a kill at that moment, contains a prefix of the writes.
    copies_of_a_stopped_process_hold_a_prefix = copies of Kv,
        "a crash can occur between any two system calls, including during replace_all()";
    /// Every state that a crash can leave on a simulated disk reflects a prefix of the writes.
    crash_images_hold_a_prefix = images of Kv,
        "a device may persist unsynced writes in any order";
    /// Power loss loses no flushed write and leaves no partial batch.
    power_cut_loses_nothing_flushed = power_cut of Kv,
        "the log is purged after flush() or replace_all() returns, so lost data cannot be recovered from \
         the log";
    /// Everything that is recovered after kill -9 survives a subsequent power cut.
    what_open_shows_is_durable = open_is_durable of Kv,
        "a node relies on the state that it recovers at startup, so that state must be on disk, not just in the \
         page cache";
    /// A partly written, unflushed write is discarded, and later writes survive the next restart.
    a_torn_tail_is_cut = torn of Kv,
        "a crash can leave an unflushed write partially on disk, and the node must still be able to start";
    /// A store with corrupted files either returns an error or returns its original contents.
    damage_is_corrupt_and_never_an_empty_store = damage of Kv,
        "a replica with undetected corruption returns different results than the other replicas";
    /// If a file is corrupted while the store is open, a read of the affected data returns an error.
    damage_below_an_open_store_is_noticed = damage_below of Kv,
        "data can become corrupt while a node is running, and a replica that does not detect the \
         corruption returns incorrect results";
    /// A failed write or fsync is reported as an error by the call that depended on it.
    a_failed_write_or_sync_is_an_error = failed_calls of Kv,
        "the log is purged once flush() reports that the state is durable, so flush() must not hide a \
         failure";
    /// A write to a full disk fails with `NoSpace` and succeeds when retried after space is freed. Reads keep working.
    a_full_disk_is_clean_and_retryable = full_disk of Kv,
        "disks fill up in normal operation, and a replica must resume automatically once space is freed";
}
