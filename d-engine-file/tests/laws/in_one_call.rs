//! Runs each suite of laws in one call. The storage engine's laws share one directory that is never emptied.

use d_engine_core::Error;
use d_engine_test_suite::directory::Uncleaned;
use d_engine_test_suite::kv_store_test::KvStoreTestSuite;
use d_engine_test_suite::state_machine_test::StateMachineTestSuite;
use d_engine_test_suite::storage_engine_test::StorageEngineTestSuite;

use crate::builder::{File, OnFiles};

#[tokio::test]
#[ignore = "repeats the laws of one_by_one; run by cargo verify soak"]
async fn all_storage_engine_laws_in_one_place() -> Result<(), Error> {
    StorageEngineTestSuite::run_all_tests(Uncleaned::<OnFiles>::new()).await
}

#[tokio::test]
#[ignore = "repeats the laws of one_by_one; run by cargo verify soak"]
async fn all_kv_store_laws_in_one_call() -> Result<(), Error> {
    KvStoreTestSuite::run_all_tests(File::new()).await
}

#[tokio::test]
#[ignore = "repeats the laws of one_by_one; run by cargo verify soak"]
async fn all_state_machine_laws_in_one_call() -> Result<(), Error> {
    StateMachineTestSuite::run_all_tests(File::new()).await
}
