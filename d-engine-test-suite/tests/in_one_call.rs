//! The usage shown in the guides: a builder that cannot be given a directory, and all laws in one call.
//!
//! This is a separate program, because the processes that it starts briefly hold the file locks of other tests.

#![allow(clippy::unwrap_used, reason = "tests")]
#![allow(dead_code, reason = "the toys have more than is used here")]

#[path = "broken_stores/fault.rs"]
mod fault;
#[path = "broken_stores/toy_dir.rs"]
mod toy_dir;
#[path = "broken_stores/toy_disk.rs"]
mod toy_disk;
#[path = "broken_stores/toy_file.rs"]
mod toy_file;
#[path = "broken_stores/toy_log.rs"]
mod toy_log;

use std::process::Command;
use std::sync::Arc;

use async_trait::async_trait;
use d_engine_core::Error;
use d_engine_test_suite::storage_engine_test::{StorageEngineBuilder, StorageEngineTestSuite};
use fault::{Fault, VARIABLE};
use tempfile::TempDir;
use toy_log::ToyEngine;

struct Builder {
    temp_dir: TempDir,
}

#[async_trait]
impl StorageEngineBuilder for Builder {
    type Engine = ToyEngine;

    async fn build(&self) -> Result<Arc<ToyEngine>, Error> {
        Ok(Arc::new(ToyEngine::open(&self.temp_dir.path().join("storage"), None)?))
    }

    async fn cleanup(&self) -> Result<(), Error> {
        let _ = std::fs::remove_dir_all(self.temp_dir.path().join("storage"));
        Ok(())
    }

    fn tells_torn_tail_from_damage(&self) -> bool {
        false
    }
}

/// What the tests below run; as a test among them it does nothing.
#[tokio::test]
async fn all_laws_in_one_call() -> Result<(), Error> {
    if std::env::var_os(VARIABLE).is_none() {
        return Ok(());
    }
    StorageEngineTestSuite::run_all_tests(Builder { temp_dir: TempDir::new()? }).await
}

/// Runs the test above as its user does; whether it passed, what it said, and what it left in its temporary directory.
fn run_with(fault: Fault) -> (bool, String, usize) {
    let temporary = TempDir::new().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["all_laws_in_one_call", "--exact", "--nocapture"]);
    let output = command.env(VARIABLE, fault.name()).env("TMPDIR", temporary.path()).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let left = std::fs::read_dir(temporary.path()).unwrap().count();
    (output.status.success(), String::from_utf8_lossy(&said).into_owned(), left)
}

#[test]
fn a_correct_store_keeps_all_laws_and_leaves_nothing_behind() {
    let (passed, said, left) = run_with(Fault::None);
    assert!(passed && said.contains(" passed, 0 failed, "), "{said}");
    assert_eq!(left, 0, "{said}");
}

#[test]
fn a_missing_sync_is_named_first_and_once_and_nothing_is_left_behind() {
    let (passed, said, left) = run_with(Fault::FlushDoesNotSync);
    assert!(!passed, "{said}");
    let first = said.split("the law `").nth(1).unwrap_or_default();
    assert!(first.starts_with("what_is_flushed_is_synced` failed"), "{said}");
    assert_eq!(said.matches("the law `what_is_flushed_is_synced`").count(), 1, "{said}");
    assert_eq!(left, 0, "{said}");
}

#[test]
fn a_panic_in_some_laws_ends_no_other() {
    let (passed, said, left) = run_with(Fault::FlushPanics);
    assert!(!passed && said.contains("a panic: a flush of nothing") && said.contains(" not checked, "), "{said}");
    assert_eq!(left, 0, "{said}");
}
