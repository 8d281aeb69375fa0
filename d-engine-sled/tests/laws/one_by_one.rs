//! One test for each law.

use crate::builder::Sled;

d_engine_test_suite::storage_engine_tests!(Sled::new());
d_engine_test_suite::kv_store_tests!(Sled::new());
d_engine_test_suite::state_machine_tests!(Sled::new());
