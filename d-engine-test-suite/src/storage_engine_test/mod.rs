//! The laws of [`StorageEngine`]: the Raft log and the hard state.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use d_engine_core::{Error, LogStore, StorageEngine};

use crate::crash::process::Child;
use crate::crash::redirect::BuilderIn;
use crate::crash::{SimulatedDisk, run_job};
pub use crate::create_test_entry;
use crate::performance;
use crate::suite::diagnosis::forgets_everything;
use crate::suite::law::unwinding;
use crate::suite::{self, Law, Suite};

pub mod laws;
mod reference;
pub(crate) mod subject;

/// By which other processes know this suite.
const SUITE: &str = "storage engine";

const FORGETFUL: &str = "the engine loses all data when it is dropped. If the engine is in-memory, return true from \
    `StorageEngine::is_volatile`; otherwise, check that `build()` reopens the same location and that \
    `flush()` persists the data";

/// Opens the engine under test.
#[async_trait]
pub trait StorageEngineBuilder: Send + Sync {
    /// The engine under test.
    type Engine: StorageEngine;

    /// Opens the engine. Every call must open the same location. Laws that reopen the engine drop it first.
    async fn build(&self) -> Result<Arc<Self::Engine>, Error>;

    /// Deletes the stored data. Runs before each law, while nothing is open.
    async fn cleanup(&self) -> Result<(), Error>;

    crate::suite::shared_builder_methods!();

    /// Returns a new, empty simulated disk on which the suite can inject power failures. Implement this if the store's file I/O
    /// can be redirected.
    fn simulated_disk(&self) -> Option<Box<dyn SimulatedDisk<Self::Engine>>> {
        None
    }
}

/// The list of the laws, from which the tests and `run_all_tests` are made.
#[doc(hidden)]
#[macro_export]
macro_rules! __storage_engine_laws {
    ($callback:ident $arguments:tt) => {
        $crate::$callback! { $arguments
            laws {
                a_new_store_is_empty
                persist_is_contiguous
                entries_come_back_as_they_were
                entry_answers_for_every_index
                get_entries_is_a_slice
                read_limited_ends_at_the_byte_limit
                summary_describes_the_log
                truncate_removes_the_suffix
                truncate_at_the_boundary_is_refused
                replace_from_replaces_the_suffix
                replaced_entries_leave_every_cache
                purge_keeps_what_follows_a_matching_entry
                purge_of_another_term_drops_the_whole_log
                purge_below_the_boundary_does_nothing
                reset_empties_the_log_and_keeps_the_vote
                reads_never_see_half_a_batch
                who_never_waits_is_ready_at_once
                hard_state_comes_back_as_it_was
                hard_state_is_durable_on_return
                handles_outlive_the_engine
                entries_of_every_kind_survive_a_reopen
                a_no_op_keeps_its_data
                flushed_entries_survive_a_reopen
                a_closed_store_reopens_with_everything
                purge_is_durable_on_return
                truncated_entries_stay_away
                reset_is_durable_on_return
                removed_entries_stay_away_after_a_purge
                a_second_open_is_locked
                two_directories_are_independent
                a_store_moves_with_its_directory
                random_histories_match_the_model
                sizes_up_to_the_limits_are_stored
                concurrent_calls_match_the_model
            }
            crash_laws {
                a_second_process_is_locked
                a_crash_in_the_first_open_costs_nothing
                what_is_flushed_is_synced
                a_saved_vote_is_synced
                kill_nine_loses_nothing_flushed
                kill_nine_keeps_the_vote
                copies_of_a_stopped_process_hold_a_prefix
                crash_images_hold_a_prefix
                power_cut_loses_nothing_flushed
                power_cut_keeps_the_vote
                what_open_shows_is_durable
                a_torn_tail_is_cut
                damage_is_corrupt_and_never_a_hole
                damage_below_an_open_store_is_noticed
                unreadable_hard_state_is_an_error
                a_failed_write_or_sync_poisons
                a_failed_save_of_the_vote_poisons
                a_full_disk_is_clean_and_retryable
                purge_shrinks_disk_use
                purge_succeeds_over_damaged_entries
                the_name_of_the_data_is_synced
                calls_work_on_any_thread
                the_connection_string_is_secret
                a_copied_directory_has_one_writer
                a_reconnect_notices_another_owner
                a_store_has_one_label
                an_open_store_survives_a_server_crash
                an_outage_is_unavailable_and_retryable
                lost_writes_are_noticed
                missing_data_is_never_an_empty_store
                a_damaged_name_is_never_an_empty_store
                damage_in_the_server_is_corrupt
                a_full_server_is_clean_and_retryable
                a_rejected_write_is_an_error
                a_lost_connection_is_safe_to_retry
                a_late_write_changes_nothing
                a_late_response_is_discarded
                a_large_write_is_all_or_nothing
                bulk_reads_share_round_trips
                a_read_only_open_changes_nothing
                a_read_only_store_shows_one_state
                a_discard_removes_only_its_store
                an_interrupted_discard_can_be_finished
            }
        }
    };
}

/// Runs all laws of a [`StorageEngine`] in one call.
#[derive(Debug, Clone, Copy)]
pub struct StorageEngineTestSuite;

impl StorageEngineTestSuite {
    /// Checks every law, then prints the totals and the laws that could not be checked. The crash laws rerun the calling test in
    /// child processes, so call this on the test's own thread, and do nothing before it except create the builder.
    ///
    /// # Errors
    /// Returns a `Backend` error that lists each broken law, with what was expected, what was found and why it matters.
    pub async fn run_all_tests<B: StorageEngineBuilder>(builder: B) -> Result<(), Error> {
        suite::run_all::<Self, B>(builder).await
    }

    /// [`run_all_tests`](Self::run_all_tests) with another test to run as another process.
    #[doc(hidden)]
    pub async fn run_all_tests_with<B: StorageEngineBuilder>(builder: B, child: &Child) -> Result<(), Error> {
        suite::run_all_with::<Self, B>(builder, child).await
    }

    /// Checks the published time limits for persisting entries: 100 in under a second, 1,000 in at most 30 times the time for
    /// 100, and 10,000 in under a second. Run it on an idle machine.
    ///
    /// # Errors
    /// Returns `Backend` if a time limit is exceeded, and propagates errors from the store.
    pub async fn run_performance_tests<B: StorageEngineBuilder>(builder: B) -> Result<(), Error> {
        suite::run_performance::<Self, B>(builder).await
    }
}

impl<B: StorageEngineBuilder> Suite<B> for StorageEngineTestSuite {
    const NAME: &'static str = SUITE;
    const ADDED_LAWS: &'static [&'static str] =
        &["two_directories_are_independent", "a_store_moves_with_its_directory"];

    fn laws() -> Vec<Law<B>> {
        crate::__storage_engine_laws! { __laws { laws } }
    }

    fn known_failures(builder: &B) -> &'static [(&'static str, &'static str)] {
        builder.known_failures()
    }

    async fn remedy(builder: &B) -> Option<&'static str> {
        unwinding(builder.cleanup()).await.ok()?.ok()?;
        let (log, vote) =
            (subject::Log(BuilderIn::OwnDirectory(builder)), subject::Vote(BuilderIn::OwnDirectory(builder)));
        (forgets_everything(&log).await && forgets_everything(&vote).await).then_some(FORGETFUL)
    }

    async fn run_job(builder: &B, job: &[OsString]) {
        run_job(&subject::Log(BuilderIn::OwnDirectory(builder)), job).await;
        run_job(&subject::Vote(BuilderIn::OwnDirectory(builder)), job).await;
    }

    async fn time_writes(builder: &B, n: u64) -> Result<Duration, Error> {
        builder.cleanup().await?;
        let log = builder.build().await?.log_store();
        log.reset().await?;
        let entries = crate::entries::entries(1, n, 1);
        performance::time(log.persist_entries(entries)).await
    }
}
