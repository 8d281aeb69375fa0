//! The laws of the storage engine in one call, and in one directory that is never emptied.

use d_engine_core::Error;
use d_engine_test_suite::directory::Uncleaned;
use d_engine_test_suite::storage_engine_test::StorageEngineTestSuite;

use crate::builder::OnRocks;

#[tokio::test]
async fn all_storage_engine_laws_in_one_place() -> Result<(), Error> {
    StorageEngineTestSuite::run_all_tests(Uncleaned::<OnRocks>::new()).await
}
