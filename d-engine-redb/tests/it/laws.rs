//! The laws of the test suite.

use std::path::Path;

use d_engine_core::{Backend as _, BackendOptions, KvStorageEngine, Result};
use d_engine_kv::KvStateMachine;
use d_engine_redb::{Redb, RedbKvStore};
use d_engine_test_suite::directory::{Exceptions, InDirectory, OpenEngine, OpenMachine};

d_engine_test_suite::backend_tests!(Redb);
d_engine_test_suite::state_machine_tests!(InDirectory::<OnRedb>::new());
d_engine_test_suite::storage_engine_tests!(laws_of_a_log_in_redb, InDirectory::<OnRedb>::new());

struct OnRedb;

impl Exceptions for OnRedb {}

impl OpenMachine for OnRedb {
    type Machine = KvStateMachine;

    fn open(dir: &Path) -> Result<KvStateMachine> {
        KvStateMachine::new(Redb::open_data(dir, &BackendOptions::default())?)
    }
}

/// The log of a directory that version 0.3.1 has created.
impl OpenEngine for OnRedb {
    type Engine = KvStorageEngine<RedbKvStore>;

    fn open(dir: &Path) -> Result<Self::Engine> {
        if !dir.join("store").exists() {
            drop(Redb::open_data(dir, &BackendOptions::default())?);
        }
        Redb::open_log(dir, &BackendOptions::default())
    }
}
