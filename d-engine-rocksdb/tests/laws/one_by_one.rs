//! One test for each law.

use crate::builder::Rocks;

d_engine_test_suite::storage_engine_tests!(Rocks::new());
d_engine_test_suite::kv_store_tests!(Rocks::new());
d_engine_test_suite::state_machine_tests!(Rocks::new());
