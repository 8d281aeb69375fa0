//! One test for each law.

use crate::builder::{OnSled, Sled};

d_engine_test_suite::backend_tests!(d_engine_sled::Sled, OnSled);
d_engine_test_suite::state_machine_tests!(Sled::new());
