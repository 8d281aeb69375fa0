//! Runs the test suite's laws on the adaptor.

use std::path::Path;

use custom_storage_engine::{Sqlite, SqliteKvStore};
use d_engine_core::Error;
use d_engine_kv::KvStateMachine;
use d_engine_test_suite::directory::{Exceptions, InDirectory, OpenMachine};

d_engine_test_suite::backend_tests!(Sqlite);

/// Optional: the built-in state machine on this store.
struct MachineOnSqlite;

impl Exceptions for MachineOnSqlite {}

impl OpenMachine for MachineOnSqlite {
    type Machine = KvStateMachine;

    fn open(dir: &Path) -> Result<KvStateMachine, Error> {
        KvStateMachine::new(SqliteKvStore::open(dir)?)
    }
}

d_engine_test_suite::state_machine_tests!(InDirectory::<MachineOnSqlite>::new());
