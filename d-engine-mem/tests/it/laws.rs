//! The laws of the test suite, on the in-memory backend.

use std::sync::Arc;

use async_trait::async_trait;
use d_engine_core::{Error, StateMachine};
use d_engine_kv::KvStateMachine;
use d_engine_mem::MemKvStore;
use d_engine_test_suite::state_machine_test::StateMachineBuilder;

struct Mem;

/// The built-in machine over the in-memory store.
#[async_trait]
impl StateMachineBuilder for Mem {
    async fn build(&self) -> Result<Arc<dyn StateMachine>, Error> {
        Ok(Arc::new(KvStateMachine::new(MemKvStore::new())?))
    }

    async fn cleanup(&self) -> Result<(), Error> {
        Ok(())
    }

    fn is_volatile(&self) -> bool {
        true
    }
}

d_engine_test_suite::backend_tests!(d_engine_mem::Memory);
d_engine_test_suite::state_machine_tests!(Mem);
