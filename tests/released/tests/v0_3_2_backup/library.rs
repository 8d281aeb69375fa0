//! The backup that the release wrote can be verified, fetched and restored.

use std::path::Path;
use std::time::SystemTime;

use d_engine::Node;
use d_engine::archive::Archive;
use d_engine::config::BackupSection;
use d_engine::recovery::{Restore, restore};
use d_engine_backup::{Backup, Point, parse_time};

use crate::data::{assert_has_export, config, start, unpack};

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_is_restored_to_a_time_and_to_its_end() {
    let unpacked = unpack("backup");
    let (dir, mut section) = (unpacked.path(), BackupSection::default());
    section.url = Some(format!("file://{}", dir.join("bucket").display()));
    section.key_file = Some(dir.join("backup.key"));
    let (backup, open) =
        (Backup::from_config(&section).unwrap(), |dir: &Path| Node::builder(config(dir)).into_stores());
    assert_eq!(backup.list().await.unwrap().len(), 1);
    assert_eq!(backup.verify(None, open, dir, |_, _| {}).await.unwrap().problems, [""; 0]);

    let time = parse_time(std::fs::read_to_string(dir.join("time")).unwrap().trim(), SystemTime::now()).unwrap();
    for (name, point) in [("then", Point::Time(time)), ("now", Point::Latest)] {
        let out = dir.join(name);
        let archive = out.with_extension("archive");
        let fetched = backup.fetch(None, point, open, &archive, |_, _| {}).await.unwrap();
        assert!(fetched.index > fetched.base_index, "no entry was replayed");
        restore(Archive::open(&archive).unwrap(), &out, Restore::new(1, [(1, "127.0.0.1:1")]), open).await.unwrap();
        let node = start(Node::builder(config(&out))).await;
        assert_has_export(&node, &out.with_extension("jsonl")).await;
        node.shutdown().await.unwrap();
    }
}
