//! One test for each law.

use d_engine_test_suite::backend::Stores;
use d_engine_test_suite::directory::InDirectory;

use crate::builder::{OnSled, Sled};

// The backend's log has no exceptions.
d_engine_test_suite::storage_engine_tests!(InDirectory::<Stores<d_engine_sled::Sled>>::new());
d_engine_test_suite::kv_store_tests!(InDirectory::<Stores<d_engine_sled::Sled, OnSled>>::new());
d_engine_test_suite::state_machine_tests!(Sled::new());
d_engine_test_suite::storage_engine_tests!(laws_of_a_log_in_sled, Sled::new());
