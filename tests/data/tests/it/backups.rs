//! The backups that the release wrote can be verified, fetched and restored.

use std::path::Path;
use std::time::SystemTime;

use d_engine::Node;
use d_engine::archive::Archive;
use d_engine::config::BackupSection;
use d_engine::recovery::{NodeStores, Restore, restore};
use d_engine_backup::{Backup, Point, parse_time};

use crate::data::{assert_has_export, assert_reminders_continue, config, unpack};
use crate::reminders::Reminders;

type Open = fn(&Path) -> Result<NodeStores, d_engine::Error>;

/// Verifies the backup in `dir/bucket`, and restores one point of it into `out`.
async fn restore_point(dir: &Path, key_file: Option<&str>, point: Point, open: Open, out: &Path) {
    let mut section = BackupSection::default();
    section.url = Some(format!("file://{}", dir.join("bucket").display()));
    section.key_file = key_file.map(|name| dir.join(name));
    let backup = Backup::from_config(&section).unwrap();
    assert_eq!(backup.list().await.unwrap().len(), 1);
    assert_eq!(backup.verify(None, open, dir, |_, _| {}).await.unwrap().problems, [""; 0]);

    let archive = out.with_extension("archive");
    let fetched = backup.fetch(None, point, open, &archive, |_, _| {}).await.unwrap();
    assert!(fetched.index > fetched.base_index, "no entry was replayed");
    restore(Archive::open(&archive).unwrap(), out, Restore::new(1, [(1, "127.0.0.1:1")]), open).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_is_restored_to_a_time_and_to_its_end() {
    let dir = unpack("backup");
    let time = parse_time(std::fs::read_to_string(dir.path().join("time")).unwrap().trim(), SystemTime::now()).unwrap();
    for (name, point) in [("then", Point::Time(time)), ("now", Point::Latest)] {
        let out = dir.path().join(name);
        restore_point(dir.path(), Some("backup.key"), point, |dir| Node::builder(config(dir)).into_stores(), &out)
            .await;
        let node = Node::builder(config(&out)).start().await.unwrap();
        assert_has_export(&node, &out.with_extension("jsonl")).await;
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_application_fires_its_timers_and_delivers_its_events() {
    let dir = unpack("application");
    let open: Open = |dir| Node::builder(config(dir)).app::<Reminders>().into_stores();
    restore_point(dir.path(), None, Point::Latest, open, &dir.path().join("restored")).await;
    assert_reminders_continue(&dir.path().join("restored")).await;
}
