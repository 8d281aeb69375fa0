//! State machines in the style of the published guide, whose `last_applied` is an index that the node advances.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::file::FileStorageEngine;
use d_engine::recovery::{Restore, SalvageOptions, Survivor, restore};
use d_engine::state_machine::{SnapshotChecksum, SnapshotMetadata, StateMachine};
use d_engine::storage::{Entry, Error, LogId, LogStore as _, Result, StorageEngine as _, async_trait};
use d_engine::{Node, NodeBuilder, NodeConfig};

use crate::support::ready;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Marker {
    Stored,
    InMemory,
    Stuck,
}

#[derive(Debug, Clone, Copy)]
struct Form {
    marker: Marker,
    term: u64,
    keeps_state: bool,
    has_len: bool,
    /// The version of the snapshot format.
    version: u8,
}

const GUIDE: Form = Form { marker: Marker::Stored, term: 1, keeps_state: true, has_len: true, version: 0 };

/// Counts commands, starting at 100.
struct Counter {
    form: Form,
    dir: PathBuf,
    count: AtomicU64,
    last_applied: AtomicU64,
}

impl Counter {
    fn set(&self, count: u64) -> Result<()> {
        self.count.store(count, SeqCst);
        if self.form.keeps_state {
            fs::write(self.dir.join("count"), count.to_string())?;
        }
        Ok(())
    }
}

#[async_trait]
impl StateMachine for Counter {
    async fn apply_chunk(&self, chunk: Vec<Entry>) -> Result<()> {
        self.set(self.count.load(SeqCst) + chunk.len() as u64)
    }

    fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(Some(vec![self.count.load(SeqCst) as u8]))
    }

    fn len(&self) -> usize {
        if self.form.has_len { self.count.load(SeqCst) as usize } else { 0 }
    }

    fn last_applied(&self) -> LogId {
        LogId::new(self.form.term, self.last_applied.load(SeqCst))
    }

    fn update_last_applied(&self, at: LogId) {
        if self.form.marker != Marker::Stuck {
            self.last_applied.store(at.index, SeqCst);
        }
    }

    fn persist_last_applied(&self, at: LogId) -> Result<()> {
        if self.form.marker == Marker::Stored {
            fs::write(self.dir.join("index"), at.index.to_string())?;
        }
        Ok(())
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, at: LogId) -> Result<SnapshotChecksum> {
        if self.form.marker != Marker::Stuck && at != self.last_applied() {
            return Err(Error::invalid("not the last applied entry"));
        }
        let data = [self.form.version, self.count.load(SeqCst) as u8];
        fs::write(dir.join("snapshot"), data)?;
        Ok(SnapshotChecksum::of(&data))
    }

    async fn apply_snapshot_from_file(&self, _: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        self.set(fs::read(path)?[1].into())
    }
}

impl Form {
    fn builder(self, dir: &Path) -> NodeBuilder {
        Node::builder(NodeConfig::for_dir(dir)).open_state_machine(move |dir: &Path| {
            fs::create_dir_all(dir)?;
            let read = |name, default| fs::read_to_string(dir.join(name)).map_or(default, |text| text.parse().unwrap());
            let count = AtomicU64::new(read("count", 100));
            let last_applied = AtomicU64::new(read("index", 0));
            Ok(Counter { form: self, dir: dir.to_owned(), count, last_applied })
        })
    }

    /// Runs a node for one command, and returns the count.
    async fn run(self, dir: &Path) -> u8 {
        let node = ready(self.builder(dir)).await;
        node.propose("count").await.unwrap();
        let count = node.read_key("count").await.unwrap().unwrap()[0];
        node.shutdown().await.unwrap();
        count
    }

    /// Takes a snapshot, and purges the log up to it.
    async fn compact(self, dir: &Path) {
        let node = ready(self.builder(dir)).await;
        node.read_key("count").await.unwrap();
        let at = node.snapshot().await.unwrap();
        node.shutdown().await.unwrap();
        FileStorageEngine::open(dir.join("log")).unwrap().log_store().purge(at).await.unwrap();
    }

    async fn refusal(self, dir: &Path) -> String {
        self.builder(dir).start().await.unwrap_err().to_string()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_without_a_term_survives_restarts_and_snapshots() {
    for form in [GUIDE, Form { term: 0, ..GUIDE }] {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(form.run(dir.path()).await, 101);
        form.compact(dir.path()).await;
        assert_eq!(form.run(dir.path()).await, 102);
        fs::remove_dir_all(dir.path().join("state")).unwrap();
        assert_eq!(form.run(dir.path()).await, 103);
        assert!(Form { term: 99, ..form }.refusal(dir.path()).await.contains("lost or replaced"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_without_a_term_survives_a_restore_a_recovery_and_a_salvage() {
    let root = tempfile::tempdir().unwrap();
    let [first, file, dir] = ["first", "archive", "restored"].map(|name| root.path().join(name));
    let open = |dir: &Path| GUIDE.builder(dir).into_stores();
    GUIDE.run(&first).await;
    let survivor = Survivor::open(&first, open).await.unwrap();
    let last = survivor.last();
    save(survivor.into_snapshot().await.unwrap(), &file, SaveOptions::default(), |_, _| {}).await.unwrap();
    let alone = Restore::new(1, [(1, "127.0.0.1:9081")]);
    assert_eq!(restore(Archive::open(&file).unwrap(), &dir, alone, open).await.unwrap().at.term, last.term);
    assert_eq!(GUIDE.run(&dir).await, 102);
    Survivor::open(&dir, open).await.unwrap().force_new_cluster().await.unwrap();
    assert_eq!(GUIDE.run(&dir).await, 103);

    // The salvage must apply the last command from the log, because the state precedes it.
    fs::rename(dir.join("state"), root.path().join("state")).unwrap();
    assert_eq!(GUIDE.run(&dir).await, 104);
    fs::remove_dir_all(dir.join("state")).unwrap();
    fs::rename(root.path().join("state"), dir.join("state")).unwrap();
    Survivor::salvage(&dir, SalvageOptions::default(), open).await.unwrap().force_new_cluster().await.unwrap();
    assert_eq!(GUIDE.run(&dir).await, 105);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_in_memory_needs_no_marker_and_may_change_its_snapshot_format() {
    for (marker, has_len) in [(Marker::InMemory, true), (Marker::Stuck, false)] {
        let dir = tempfile::tempdir().unwrap();
        let form = Form { marker, has_len, keeps_state: false, ..GUIDE };
        ready(form.builder(dir.path())).await.shutdown().await.unwrap();
        assert_eq!(form.run(dir.path()).await, 101);
        assert_eq!(Form { version: 1, ..form }.run(dir.path()).await, 102);
        form.compact(dir.path()).await;
        assert_eq!(form.run(dir.path()).await, 103);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_in_memory_may_begin_differently_in_a_new_version() {
    let dir = tempfile::tempdir().unwrap();
    let form = Form { marker: Marker::InMemory, keeps_state: false, ..GUIDE };
    assert_eq!(form.run(dir.path()).await, 101);
    fs::write(dir.path().join("state/count"), "50").unwrap();
    assert_eq!(form.run(dir.path()).await, 52);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_without_its_marker_is_refused_until_it_is_emptied() {
    for marker in [Marker::InMemory, Marker::Stuck] {
        for has_len in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let form = Form { marker, has_len, ..GUIDE };
            form.run(dir.path()).await;
            for _ in 0..2 {
                let refusal = form.refusal(dir.path()).await;
                assert!(refusal.contains("last_applied is 0") && refusal.contains("FINGERPRINT"), "{refusal}");
            }
            fs::remove_dir_all(dir.path().join("state")).unwrap();
            assert_eq!(Form { has_len, ..GUIDE }.run(dir.path()).await, 102, "{form:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_that_stops_advancing_is_refused_unless_the_operator_allows_it() {
    let dir = tempfile::tempdir().unwrap();
    let stuck = Form { marker: Marker::Stuck, ..GUIDE };
    GUIDE.run(dir.path()).await;
    assert_eq!(stuck.run(dir.path()).await, 102);
    assert!(stuck.refusal(dir.path()).await.contains("last_applied"));
    fs::remove_file(dir.path().join("FINGERPRINT")).unwrap();
    assert_eq!(stuck.run(dir.path()).await, 104);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fingerprint_that_a_crash_leaves_is_evidence_unless_it_is_damaged() {
    const GOLDEN: &str = "v1 0 100 - - 2aefc464\n";
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("FINGERPRINT");
    let form = Form { marker: Marker::InMemory, ..GUIDE };
    let node = ready(form.builder(dir.path())).await;
    assert_eq!(fs::read_to_string(&file).unwrap(), GOLDEN);
    node.propose("count").await.unwrap();
    node.shutdown().await.unwrap();
    fs::write(&file, GOLDEN).unwrap();
    assert!(form.refusal(dir.path()).await.contains("last_applied"));
    fs::remove_dir_all(dir.path().join("state")).unwrap();
    fs::write(&file, GOLDEN.replace("100", "900")).unwrap();
    assert_eq!(form.run(dir.path()).await, 102);
}
