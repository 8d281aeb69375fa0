//! A base that is a directory may share damage with its database, so the state machine must read it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use d_engine::config::Engine;
use d_engine::state_machine::{SnapshotChecksum, async_trait};
use d_engine::storage::Scrubber;
use d_engine::{Entry, Error, LogId, Node, NodeBuilder, NodeConfig, Result, SnapshotMetadata, StateMachine};
use d_engine_backup::Backup;

use crate::common::*;
use crate::faulty::Faulty;

/// Its one table is the last command. Only a scrub notices that the table is `rotten`.
struct Table {
    state: Mutex<(Vec<u8>, LogId)>,
    scrubs: bool,
}

#[async_trait]
impl StateMachine for Table {
    async fn apply_chunk(&self, chunk: Vec<Entry>) -> Result<()> {
        if let Some(last) = chunk.last() {
            *self.state.lock().unwrap() = (last.data.to_vec(), last.id());
        }
        Ok(())
    }
    fn last_applied(&self) -> LogId {
        self.state.lock().unwrap().1
    }
    async fn generate_snapshot_data(&self, dir: PathBuf, _: LogId) -> Result<SnapshotChecksum> {
        fs::create_dir(dir.join("db"))?;
        fs::write(dir.join("db/table"), &self.state.lock().unwrap().0)?;
        Ok(SnapshotChecksum::of(b"covers no contents"))
    }
    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        *self.state.lock().unwrap() = (fs::read(path.join("db/table"))?, metadata.last_included);
        Ok(())
    }
    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        match &self.state.lock().unwrap().0[..] {
            _ if !self.scrubs => Ok(()),
            b"rotten" => Err(Error::corrupt("the table")),
            table => scrubber.pace(table.len()),
        }
    }
}

fn builder(dir: &Path, scrubs: bool) -> NodeBuilder {
    let machine = Arc::new(Table { state: Mutex::default(), scrubs });
    Node::builder(NodeConfig::for_dir(dir).engine(Engine::Mem)).state_machine(machine)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_base_is_intact_only_if_the_state_machine_has_read_it() {
    for (table, scrubs, expected) in [("intact", true, (0, 0)), ("rotten", true, (1, 0)), ("rotten", false, (0, 1))] {
        let dir = tempfile::tempdir().unwrap();
        let node = builder(&dir.path().join("data"), false).start().await.unwrap();
        node.wait_ready(PATIENCE).await.unwrap();
        let index = node.propose(table).await.unwrap().at.index;
        let backup = Backup::new(Arc::new(Faulty::default()), options());
        let task = spawn(&backup, &node);
        stored(&backup, index).await;
        task.abort();
        let open = move |dir: &Path| builder(dir, scrubs).into_stores();
        let verified = backup.verify(None, open, dir.path(), |_, _| {}).await.unwrap();
        assert_eq!((verified.problems.len(), verified.unchecked.len()), expected, "{verified:?}");
    }
}
