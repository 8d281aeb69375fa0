//! The laws of [`KvStore`]: an ordered map with atomic batches.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use d_engine_core::{Error, KvStore, WriteBatch};

use crate::crash::process::Child;
use crate::crash::redirect::BuilderIn;
use crate::crash::{SimulatedDisk, run_job};
use crate::performance;
use crate::suite::diagnosis::forgets_everything;
use crate::suite::law::unwinding;
use crate::suite::{self, Law, Suite};

pub(crate) mod call;
pub mod laws;
mod reference;
mod subject;

/// By which other processes know this suite.
const SUITE: &str = "key-value store";

/// The number of batches in a timed run. Each costs a round trip if the store is on a server.
const TIMED_BATCHES: u64 = 100;

const FORGETFUL: &str = "the store loses all data when it is dropped. If the store is in-memory, return true from \
    `KvStore::is_volatile`; otherwise, check that `build()` reopens the same location and that \
    `flush()` persists the data";

/// Opens the store under test.
#[async_trait]
pub trait KvStoreBuilder: Send + Sync {
    /// The store under test.
    type Store: KvStore;

    /// Opens the store. Every call must open the same location. Laws that reopen the store drop it first.
    async fn build(&self) -> Result<Arc<Self::Store>, Error>;

    /// Deletes the stored data. Runs before each law, while nothing is open.
    async fn cleanup(&self) -> Result<(), Error>;

    crate::suite::shared_builder_methods!();

    /// Returns a new, empty simulated disk on which the suite can inject power failures. Implement this if the store's file I/O
    /// can be redirected.
    fn simulated_disk(&self) -> Option<Box<dyn SimulatedDisk<Self::Store>>> {
        None
    }

    /// Return false if the store does not guarantee that flushed writes survive power loss. The power loss laws are then not
    /// checked.
    fn survives_power_loss(&self) -> bool {
        true
    }
}

/// The list of the laws, from which the tests and `run_all_tests` are made.
#[doc(hidden)]
#[macro_export]
macro_rules! __kv_store_laws {
    ($callback:ident $arguments:tt) => {
        $crate::$callback! { $arguments
            laws {
                a_new_store_is_empty
                what_is_written_is_read
                a_batch_applies_in_order
                a_large_batch_applies_in_order
                delete_range_deletes_exactly_its_range
                scans_follow_byte_order
                replace_all_replaces_everything
                a_failed_replace_all_changes_nothing
                views_stand_still
                get_many_answers_in_order
                reads_never_see_half_a_batch
                flushed_writes_survive_a_reopen
                a_durable_state_keeps_its_promise
                a_reopen_shows_a_prefix_of_the_writes
                replace_all_is_durable_on_return
                replaced_values_stay_away_after_a_delete
                a_second_open_is_locked
                two_directories_are_independent
                a_store_moves_with_its_directory
                random_histories_match_the_model
                sizes_up_to_the_limits_are_stored
                scans_cross_pages_with_any_keys
                reclaiming_space_changes_nothing
                a_checkpoint_keeps_its_contents
                concurrent_calls_match_the_model
            }
            crash_laws {
                a_second_process_is_locked
                a_crash_in_the_first_open_costs_nothing
                what_is_flushed_is_synced
                kill_nine_loses_nothing_flushed
                copies_of_a_stopped_process_hold_a_prefix
                crash_images_hold_a_prefix
                power_cut_loses_nothing_flushed
                what_open_shows_is_durable
                a_torn_tail_is_cut
                damage_is_corrupt_and_never_an_empty_store
                damage_below_an_open_store_is_noticed
                a_failed_write_or_sync_is_an_error
                a_full_disk_is_clean_and_retryable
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

/// Runs all laws of a [`KvStore`] in one call.
#[derive(Debug, Clone, Copy)]
pub struct KvStoreTestSuite;

impl KvStoreTestSuite {
    /// Checks every law, then prints the totals and the laws that could not be checked. The crash laws rerun the calling test in
    /// child processes, so call this on the test's own thread, and do nothing before it except create the builder.
    ///
    /// # Errors
    /// Returns a `Backend` error that lists each broken law, with what was expected, what was found and why it matters.
    pub async fn run_all_tests<B: KvStoreBuilder>(builder: B) -> Result<(), Error> {
        suite::run_all::<Self, B>(builder).await
    }

    /// [`run_all_tests`](Self::run_all_tests) with another test to run as another process.
    #[doc(hidden)]
    pub async fn run_all_tests_with<B: KvStoreBuilder>(builder: B, child: &Child) -> Result<(), Error> {
        suite::run_all_with::<Self, B>(builder, child).await
    }

    /// Checks the published time limits for puts, spread over 100 batches: 100 in under a second, 1,000 in at most 30 times the
    /// time for 100, and 10,000 in under a second. Run it on an idle machine.
    ///
    /// # Errors
    /// Returns `Backend` if a time limit is exceeded, and propagates errors from the store.
    pub async fn run_performance_tests<B: KvStoreBuilder>(builder: B) -> Result<(), Error> {
        suite::run_performance::<Self, B>(builder).await
    }
}

impl<B: KvStoreBuilder> Suite<B> for KvStoreTestSuite {
    const NAME: &'static str = SUITE;
    const ADDED_LAWS: &'static [&'static str] = &[
        "two_directories_are_independent",
        "a_store_moves_with_its_directory",
        "what_open_shows_is_durable",
        "a_durable_state_keeps_its_promise",
        "a_checkpoint_keeps_its_contents",
    ];

    fn laws() -> Vec<Law<B>> {
        crate::__kv_store_laws! { __laws { laws } }
    }

    fn known_failures(builder: &B) -> &'static [(&'static str, &'static str)] {
        builder.known_failures()
    }

    async fn remedy(builder: &B) -> Option<&'static str> {
        unwinding(builder.cleanup()).await.ok()?.ok()?;
        forgets_everything(&subject::Kv(BuilderIn::OwnDirectory(builder))).await.then_some(FORGETFUL)
    }

    async fn run_job(builder: &B, job: &[OsString]) {
        run_job(&subject::Kv(BuilderIn::OwnDirectory(builder)), job).await;
    }

    async fn time_writes(builder: &B, n: u64) -> Result<Duration, Error> {
        builder.cleanup().await?;
        let store = builder.build().await?;
        store.replace_all(&mut std::iter::empty())?;
        performance::time(async {
            for part in 0..TIMED_BATCHES {
                let mut batch = WriteBatch::new();
                for i in n * part / TIMED_BATCHES..n * (part + 1) / TIMED_BATCHES {
                    batch.put(crate::entries::key(i), "value");
                }
                store.write(batch)?;
            }
            Ok(())
        })
        .await
    }
}
