//! A law that was not checked is not reported as passed.
//!
//! This is a separate program, because the processes that it starts briefly hold the file locks of other tests.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::process::Command;
use std::sync::Arc;

use async_trait::async_trait;
use d_engine_core::Error;
use d_engine_mem::MemKvStore;
use d_engine_test_suite::check_law_strictly;
use d_engine_test_suite::kv_store_test::{KvStoreBuilder, KvStoreTestSuite};

struct Volatile;

#[async_trait]
impl KvStoreBuilder for Volatile {
    type Store = MemKvStore;

    async fn build(&self) -> Result<Arc<MemKvStore>, Error> {
        Ok(Arc::new(MemKvStore::new()))
    }

    async fn cleanup(&self) -> Result<(), Error> {
        Ok(())
    }
}

d_engine_test_suite::kv_store_tests!(lenient, Volatile);

// This list was complete in 0.3.2. Newer laws must not make it fail.
d_engine_test_suite::kv_store_tests!(
    strict,
    Volatile,
    except {
        flushed_writes_survive_a_reopen: "volatile",
        a_reopen_shows_a_prefix_of_the_writes: "volatile",
        replace_all_is_durable_on_return: "volatile",
        a_second_open_is_locked: "volatile",
        a_second_process_is_locked: "volatile",
        a_crash_in_the_first_open_costs_nothing: "volatile",
        what_is_flushed_is_synced: "volatile",
        kill_nine_loses_nothing_flushed: "volatile",
        copies_of_a_stopped_process_hold_a_prefix: "volatile",
        crash_images_hold_a_prefix: "volatile",
        power_cut_loses_nothing_flushed: "volatile",
        a_torn_tail_is_cut: "volatile",
        damage_is_corrupt_and_never_an_empty_store: "volatile",
        damage_below_an_open_store_is_noticed: "volatile",
        a_failed_write_or_sync_is_an_error: "volatile",
        a_full_disk_is_clean_and_retryable: "volatile",
    }
);

/// Runs the tests of this program that match the filter, and returns their output.
fn output_of(filter: &str) -> String {
    let output = Command::new(std::env::current_exe().unwrap()).arg(filter).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{said}");
    said
}

#[test]
fn an_excepted_law_is_ignored_with_its_reason() {
    let said = output_of("strict::a_second_open_is_locked");
    assert!(said.contains("ignored, volatile") && said.contains("0 passed; 0 failed; 1 ignored"), "{said}");
}

#[test]
fn the_summary_names_what_was_checked_and_what_was_excepted() {
    let said = output_of("strict::");
    let line = |start: &str| said.lines().find(|line| line.starts_with(start)).unwrap_or_default();
    assert!(line("  checked: ").contains("normal operation") && !line("  checked: ").contains("kill -9"), "{said}");
    assert!(line("  excepted: ").contains("kill -9"), "{said}");
}

#[test]
#[should_panic = "the law `a_second_open_is_locked` was not checked: "]
fn an_unchecked_law_that_is_not_excepted_fails() {
    check_law_strictly::<KvStoreTestSuite, _>("a_second_open_is_locked", module_path!(), || Volatile);
}

#[test]
fn without_a_list_of_exceptions_the_output_says_how_many_laws_did_not_hold() {
    let said = output_of("lenient::");
    assert_eq!(said.matches(": NOT CHECKED: ").count(), 44, "{said}");
    assert!(said.contains("known to hold; the test result counts the other 44 as passed"), "{said}");
    let laws = said.split_once(" laws are known").unwrap().0.rsplit(' ').next().unwrap();
    assert!(said.contains(&format!("ok. {laws} passed")), "only laws count as passed: {said}");
}
