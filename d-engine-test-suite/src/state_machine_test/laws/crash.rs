//! Laws of crashes, damage and full disks.

use super::StateMachineBuilder;
use crate::crash::crash_laws;
use crate::state_machine_test::subject::Machine;

crash_laws! { StateMachineBuilder:
    /// A state machine is locked while another process has it open, and is unlocked when that process is killed.
    a_second_process_is_locked = second_process of Machine,
        "concurrent writes from two processes corrupt the state, and a stale lock prevents the node from \
         restarting";
    /// If a process dies at any point during the first open, the next process opens an empty state machine.
    a_crash_in_the_first_open_costs_nothing = first_open of Machine,
        "a node that crashes while creating its files must be able to restart without manual repair";
    /// When `flush`, `reset` or a snapshot install returns, every file that the state depends on is synced.
    what_is_flushed_is_synced = synced of Machine,
        "the log is purged after a flush or a snapshot installation, so lost data cannot be recovered \
         from the log";
    /// After the process is killed, the state reflects exactly the entries up to `last_applied`.
    kill_nine_leaves_one_moment = kill of Machine,
        "the log is replayed from last_applied, so the recovered state must include every entry up to \
         that point and none after it";
    /// A copy of a paused process's directory, equivalent to a kill at that moment, contains the state as of some entry.
    copies_of_a_stopped_process_hold_one_moment = copies of Machine,
        "a crash can occur between any two system calls, including while a snapshot is being installed";
    /// Every state that a crash can leave on a simulated disk is the state as of some entry.
    crash_images_hold_one_moment = images of Machine,
        "a device may persist unsynced writes in any order";
    /// If the state is durable, a crash during the installation of a snapshot leaves the old state or the new one.
    a_crash_in_an_installation_leaves_one_state = installation of Machine,
        "the node keeps no copy of a durable state, so it cannot rebuild one that was partly replaced";
    /// If the state is durable, an open view does not keep a flush from reaching the disk.
    a_durable_state_is_flushed_under_a_view = flush_under_view of Machine,
        "the node may flush and purge its log during a consistency check or a query";
    /// After power loss, the state is the one as of some entry, and is no older than the last flush, snapshot install or reset.
    power_cut_leaves_one_moment = power_cut of Machine,
        "the log is purged after a flush or a snapshot installation, so lost data cannot be recovered \
         from the log";
    /// Everything that is recovered after kill -9 survives a subsequent power cut.
    what_open_shows_is_durable = open_is_durable of Machine,
        "a node relies on the state that it recovers at startup, so that state must be on disk, not just in the \
         page cache";
    /// A partly written, unflushed entry is discarded, and later entries survive the next restart.
    a_torn_tail_is_cut = torn_unless_synced of Machine,
        "a crash can leave an unflushed write partially on disk, and the node must still be able to start";
    /// A store with corrupted files either returns an error or returns its original contents.
    damage_is_corrupt_and_never_another_state = damage of Machine,
        "a replica with undetected corruption returns different results than the other replicas";
    /// If a file is corrupted while the state machine is open, a read of the affected data returns an error.
    damage_below_an_open_machine_is_noticed = damage_below of Machine,
        "data can become corrupt while a node is running, and a replica that does not detect the \
         corruption returns incorrect results";
    /// A failed write or fsync is reported as an error by the call that depended on it.
    a_failed_write_or_sync_is_an_error = failed_calls of Machine,
        "the log is purged once flush() reports that the state is durable, so flush() must not hide a \
         failure";
    /// A write to a full disk fails with `NoSpace` and succeeds when retried after space is freed. Reads keep working.
    a_full_disk_is_clean_and_retryable = full_disk of Machine,
        "disks fill up in normal operation, and a replica must resume automatically once space is freed";
}
