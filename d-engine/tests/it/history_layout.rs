//! Only the directories that this version creates store their history by revision, and a rebuild keeps the choice.

use std::fs;
use std::path::Path;
use std::time::Duration;

use d_engine::sled::{Sled, SledKvStore};
use d_engine::{KvStore as _, NodeConfig};

use crate::support::{builder, ready};

const MARKER: &str = "HISTORY_BY_REVISION";

/// Writes with history on, and returns whether the store then has the key that makes 0.3.3 refuse it.
async fn writes_by_revision(dir: &Path) -> bool {
    let node = ready(builder(NodeConfig::for_dir(dir)).backend::<Sled>()).await;
    node.keep_history(Some(Duration::from_secs(600))).await.unwrap();
    node.put("key", "value").await.unwrap();
    node.shutdown().await.unwrap();
    // The next start rebuilds the store, as it does after a crash.
    fs::remove_file(dir.join("KV_CLOSED")).unwrap();
    SledKvStore::open(dir.join("kv")).unwrap().get(b"\x00history-by-revision").unwrap().is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuilt_store_has_the_layout_of_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    assert!(writes_by_revision(dir.path()).await);
    assert!(writes_by_revision(dir.path()).await);

    // An upgraded directory has no marker.
    fs::remove_file(dir.path().join(MARKER)).unwrap();
    assert!(!writes_by_revision(dir.path()).await);
    assert!(!dir.path().join(MARKER).exists());
}
