//! The laws of the test suite.

use std::path::Path;

use d_engine_core::{Backend as _, BackendOptions, Result};
use d_engine_kv::KvStateMachine;
use d_engine_redb::Redb;
use d_engine_test_suite::directory::{Exceptions, InDirectory, OpenMachine};

d_engine_test_suite::backend_tests!(Redb);
d_engine_test_suite::state_machine_tests!(InDirectory::<OnRedb>::new());

struct OnRedb;

impl Exceptions for OnRedb {}

impl OpenMachine for OnRedb {
    type Machine = KvStateMachine;

    fn open(dir: &Path) -> Result<KvStateMachine> {
        KvStateMachine::new(Redb::open_data(dir, &BackendOptions::default())?)
    }
}
