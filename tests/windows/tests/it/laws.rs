//! The laws on each supported backend. Those that require Linux report that they were not checked.

use std::fs;

use d_engine_core::{Backend, BackendOptions, KvStore as _, WriteBatch};

macro_rules! laws {
    ($name:ident, $backend:path) => {
        mod $name {
            use d_engine_core::{Backend, BackendOptions, Result};
            use d_engine_kv::KvStateMachine;
            use d_engine_test_suite::directory::{Exceptions, InDirectory, OpenMachine};

            d_engine_test_suite::backend_tests!($backend);
            d_engine_test_suite::state_machine_tests!(InDirectory::<Machine>::new());

            struct Machine;

            impl Exceptions for Machine {}

            impl OpenMachine for Machine {
                type Machine = KvStateMachine;

                fn open(dir: &std::path::Path) -> Result<KvStateMachine> {
                    KvStateMachine::new(<$backend as Backend>::open_data(dir, &BackendOptions::default())?)
                }
            }
        }
    };
}

laws!(file, d_engine_file::Files);
laws!(redb, d_engine_redb::Redb);

#[path = "../../../../d-engine-mem/tests/it/laws.rs"]
mod mem;

#[test]
fn a_replacement_that_was_interrupted_between_its_renames_is_completed() {
    interrupt_replacement::<d_engine_file::Files>("checkpoint", "checkpoint.tmp");
    interrupt_replacement::<d_engine_redb::Redb>("store", "store.new");
}

fn interrupt_replacement<B: Backend>(store: &str, new: &str) {
    let dir = tempfile::tempdir().unwrap();
    let open = || B::open_data(dir.path(), &BackendOptions::default()).unwrap();
    let [store, new, retired] = [store, new, "retired-0"].map(|name| dir.path().join(name));
    let mut batch = WriteBatch::new();
    batch.put("key", "new");
    open().write(batch).unwrap();
    fs::rename(store, new).unwrap();
    fs::write(&retired, "old").unwrap();
    assert_eq!(open().get(b"key").unwrap().unwrap(), "new");
    assert!(!retired.exists());
}
