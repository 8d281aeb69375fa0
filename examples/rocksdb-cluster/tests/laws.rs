//! The document store obeys the state machine laws.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine::state_machine::{Bytes, Result, StateMachine, async_trait};
use d_engine_test_suite::state_machine_test::StateMachineBuilder;
use documents::Documents;
use documents::command::Header;
use tempfile::TempDir;

d_engine_test_suite::state_machine_tests!(Builder::temporary());

struct Builder {
    dir: PathBuf,
    _temporary: Option<TempDir>,
}

impl Builder {
    fn temporary() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        Self { dir: temporary.path().join("state"), _temporary: Some(temporary) }
    }
}

#[async_trait]
impl StateMachineBuilder for Builder {
    async fn build(&self) -> Result<Arc<dyn StateMachine>> {
        Ok(Arc::new(Documents::open(&self.dir)?))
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
        Header { client: n.to_string(), sequence: 1, id: n.to_string() }.put(r#"{"tags": ["new"]}"#)
    }

    fn overwrite(&self, n: u64) -> Bytes {
        Header { client: n.to_string(), sequence: 2, id: n.to_string() }.put(r#"{"tags": ["changed"]}"#)
    }

    fn failing_command(&self) -> Option<Bytes> {
        Some(Header { client: "failing".into(), sequence: 1, id: "absent".into() }.rename("other"))
    }

    fn key(&self, n: u64) -> Option<Bytes> {
        Some(n.to_string().into())
    }

    fn question(&self) -> Bytes {
        r#"{"find": {"tag": "new", "after": "", "limit": 1000}}"#.into()
    }

    /// A full disk stops the node, which must then be restarted.
    fn refuses_cleanly_when_full(&self) -> bool {
        false
    }
}
