//! One test for each law.

use crate::builder::File;

d_engine_test_suite::storage_engine_tests!(File::new());
d_engine_test_suite::kv_store_tests!(File::new());
d_engine_test_suite::state_machine_tests!(File::new());
