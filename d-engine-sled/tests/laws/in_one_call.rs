//! The laws of the storage engine in one call, and in one directory that is never emptied.

use d_engine_core::Error;
use d_engine_test_suite::directory::Uncleaned;
use d_engine_test_suite::storage_engine_test::StorageEngineTestSuite;

use crate::builder::OnSled;

#[tokio::test]
#[ignore = "repeats the laws of one_by_one; run by cargo verify soak"]
async fn all_storage_engine_laws_in_one_place() -> Result<(), Error> {
    StorageEngineTestSuite::run_all_tests(Uncleaned::<OnSled>::new()).await
}
