//! Callers that wait for a snapshot share one build.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use async_trait::async_trait;
use d_engine::state_machine::SnapshotChecksum;
use d_engine::{Entry, Error, KvStateMachine, LogId, Node, NodeConfig, SnapshotMetadata, StateMachine};
use d_engine_core::{ApplyResult, SnapshotView};
use futures_util::FutureExt as _;

use crate::support::{builder, in_memory, ready, until};

/// Counts the builds, and blocks them until the sender is dropped.
struct Gate {
    builds: AtomicUsize,
    opened: Mutex<mpsc::Receiver<()>>,
}

impl Gate {
    fn pass(&self) {
        self.builds.fetch_add(1, Ordering::SeqCst);
        self.opened.lock().unwrap().recv().unwrap_err();
    }
}

struct GatedMachine {
    inner: KvStateMachine,
    gate: Arc<Gate>,
    has_views: bool,
}

#[async_trait]
impl StateMachine for GatedMachine {
    fn wrapped(&self) -> Option<&dyn StateMachine> {
        Some(&self.inner)
    }
    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>, Error> {
        self.inner.apply(chunk).await
    }
    fn last_applied(&self) -> LogId {
        self.inner.last_applied()
    }
    fn begin_snapshot(&self) -> Result<Option<Box<dyn SnapshotView>>, Error> {
        let Some(view) = self.inner.begin_snapshot()?.filter(|_| self.has_views) else { return Ok(None) };
        Ok(Some(Box::new(GatedView(view, Arc::clone(&self.gate)))))
    }
    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum, Error> {
        self.gate.pass();
        self.inner.generate_snapshot_data(dir, last_included).await
    }
    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<(), Error> {
        self.inner.apply_snapshot_from_file(metadata, path).await
    }
}

struct GatedView(Box<dyn SnapshotView>, Arc<Gate>);

impl SnapshotView for GatedView {
    fn last_applied(&self) -> LogId {
        self.0.last_applied()
    }
    fn write(self: Box<Self>, dir: &Path) -> Result<SnapshotChecksum, Error> {
        self.1.pass();
        self.0.write(dir)
    }
}

/// Commits a write without waiting for the state machine, which a build may block. Returns its index.
async fn commit(node: &Node) -> u64 {
    let before = node.status().commit;
    let writer = node.clone();
    tokio::spawn(async move { writer.put("k", "v").await });
    until("the write is committed", || node.status().commit > before).await;
    before + 1
}

/// Counts the builds that follow a first one, during which five callers each write and request a snapshot.
async fn further_builds(has_views: bool, callers_that_stay: usize) -> usize {
    let (sender, opened) = mpsc::channel();
    let gate = Arc::new(Gate { builds: AtomicUsize::new(0), opened: Mutex::new(opened) });
    let inner = KvStateMachine::new(d_engine::mem::MemKvStore::new()).unwrap();
    let machine = Arc::new(GatedMachine { inner, gate: Arc::clone(&gate), has_views });
    let node = ready(in_memory(builder(NodeConfig::for_dir("unused"))).state_machine(machine)).await;
    // After a panic, the gate must open before the node is dropped.
    let closed = sender;
    let request = || {
        let mut snapshot = Box::pin(node.snapshot());
        assert!(snapshot.as_mut().now_or_never().is_none());
        snapshot
    };
    let written = node.put("k", "v").await.unwrap().index;
    let first = request();
    until("the build begins", || gate.builds.load(Ordering::SeqCst) == 1 && node.status().commit >= written).await;
    let mut callers = Vec::new();
    for _ in 0..5 {
        callers.push((commit(&node).await, request()));
    }
    // The last request reaches the apply queue before this write does.
    commit(&node).await;
    callers.truncate(callers_that_stay);
    drop(closed);
    first.await.unwrap();
    for (written, snapshot) in callers {
        node.put("k", "v").await.unwrap();
        assert!(snapshot.await.unwrap().index >= written);
    }
    node.shutdown().await.unwrap();
    gate.builds.load(Ordering::SeqCst) - 1
}

#[tokio::test(flavor = "multi_thread")]
async fn one_build_serves_all_callers_that_wait() {
    assert_eq!([further_builds(true, 5).await, further_builds(false, 5).await], [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_built_for_callers_that_have_gone() {
    assert_eq!([further_builds(true, 0).await, further_builds(false, 0).await], [0, 0]);
}
