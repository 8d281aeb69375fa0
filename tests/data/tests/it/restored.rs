//! The directory that each release restored from its backup, wrote to, and left by `kill -9`.

use d_engine_data::binary::{d_engine, json};
use d_engine_data::{start, unpack};
use serde_json::Value;

use crate::releases::WITH_BACKUP;
use crate::support::{assert_has_export, key_value};

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_directory_keeps_its_keys_and_its_revision() {
    for (commit, revision) in WITH_BACKUP {
        let dir = unpack(commit, "backup");
        for _ in 0..2 {
            let node = start(key_value(&dir.path().join("restored"))).await;
            assert_has_export(&node, &dir.path().join("restored.jsonl")).await;
            assert_eq!(node.get("after").await.unwrap().revision, revision, "{commit}");
            node.shutdown().await.unwrap();
        }
    }
}

#[test]
fn a_restored_directory_is_recovered_without_an_archive() {
    for (commit, _) in WITH_BACKUP {
        let dir = unpack(commit, "backup");
        let recovered = json(&mut d_engine(dir.path(), "recover --force-new-cluster restored --yes"));
        assert_eq!(recovered.get("archive"), Some(&Value::Null), "{commit}");
    }
}
