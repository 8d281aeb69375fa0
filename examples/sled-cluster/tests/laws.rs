//! The counters obey the state machine laws on sled.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use counters::Counters;
use d_engine::sled::SledKvStore;
use d_engine::state_machine::{Bytes, Result, StateMachine, async_trait};
use d_engine_test_suite::state_machine_test::StateMachineBuilder;
use tempfile::TempDir;

d_engine_test_suite::state_machine_tests!(OnSled::temporary());

struct OnSled {
    dir: PathBuf,
    _temporary: Option<TempDir>,
}

impl OnSled {
    fn temporary() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        Self { dir: temporary.path().join("state"), _temporary: Some(temporary) }
    }
}

#[async_trait]
impl StateMachineBuilder for OnSled {
    async fn build(&self) -> Result<Arc<dyn StateMachine>> {
        Ok(Arc::new(Counters::new(SledKvStore::open(&self.dir)?)?))
    }

    async fn cleanup(&self) -> Result<()> {
        if self.dir.exists() {
            std::fs::remove_dir_all(&self.dir)?;
        }
        Ok(())
    }

    fn at(dir: &Path) -> Option<Self> {
        Some(Self { dir: dir.join("state"), _temporary: None })
    }

    fn command(&self, n: u64) -> Bytes {
        format!("counter {n}").into()
    }

    fn key(&self, n: u64) -> Option<Bytes> {
        Some(self.command(n))
    }

    fn question(&self) -> Bytes {
        Bytes::new()
    }

    // The rest declares the weaknesses of sled, which are why `main.rs` rebuilds the state at each start.

    fn survives_power_loss(&self) -> bool {
        false
    }

    fn tells_torn_tail_from_damage(&self) -> bool {
        false
    }

    fn refuses_cleanly_when_full(&self) -> bool {
        false
    }

    fn known_failures(&self) -> &'static [(&'static str, &'static str)] {
        &[
            ("a_failed_write_or_sync_is_an_error", "after a failed write, sled finds damage when it opens"),
            ("damage_is_corrupt_and_never_another_state", "sled takes damage for the end of its own log"),
        ]
    }
}
