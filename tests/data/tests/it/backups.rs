//! The backups that the releases wrote can be verified, fetched and restored.

use std::path::Path;
use std::time::SystemTime;

use d_engine::NodeBuilder;
use d_engine::config::BackupSection;
use d_engine_backup::{Backup, Point, parse_time};
use d_engine_data::binary::{d_engine, json};
use d_engine_data::{start, unpack};

use crate::releases::WITH_BACKUP;
use crate::reminders::{assert_reminders_continue, with_reminders};
use crate::support::{assert_has_export, key_value, restore_alone};

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_is_restored_to_a_time_and_to_its_end() {
    for (commit, _) in WITH_BACKUP {
        let dir = unpack(commit, "backup");
        let time = std::fs::read_to_string(dir.path().join("time")).unwrap();
        let time = parse_time(time.trim(), SystemTime::now()).unwrap();
        for (name, point) in [("then", Point::Time(time)), ("now", Point::Latest)] {
            let out = dir.path().join(name);
            restore_point(dir.path(), Some("backup.key"), point, key_value, &out).await;
            let node = start(key_value(&out)).await;
            assert_has_export(&node, &out.with_extension("jsonl")).await;
            node.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_application_fires_its_timers_and_delivers_its_events() {
    let dir = unpack("5f5ef2b", "application");
    restore_point(dir.path(), None, Point::Latest, with_reminders, &dir.path().join("restored")).await;
    assert_reminders_continue(&dir.path().join("restored")).await;
}

#[test]
fn the_binary_verifies_every_base_of_a_backup() {
    for (commit, _) in WITH_BACKUP {
        let dir = unpack(commit, "backup");
        let line = format!("backup verify file://{}/bucket --key-file backup.key", dir.path().display());
        let verified = json(&mut d_engine(dir.path(), &line));
        assert_eq!(verified["ok"], true, "{commit}");
        assert_eq!(verified["unchecked"], serde_json::json!([]), "{commit}");
    }
}

/// Verifies the backup in `dir/bucket`, and restores one point of it into `out`.
async fn restore_point(
    dir: &Path,
    key_file: Option<&str>,
    point: Point,
    builder: fn(&Path) -> NodeBuilder,
    out: &Path,
) {
    let mut section = BackupSection::default();
    section.url = Some(format!("file://{}", dir.join("bucket").display()));
    section.key_file = key_file.map(|name| dir.join(name));
    let backup = Backup::from_config(&section).unwrap();
    let open = move |dir: &Path| builder(dir).into_stores();
    assert_eq!(backup.list().await.unwrap().len(), 1);
    assert_eq!(backup.verify(None, open, dir, |_, _| {}).await.unwrap().problems, [""; 0]);

    let archive = out.with_extension("archive");
    let fetched = backup.fetch(None, point, open, &archive, |_, _| {}).await.unwrap();
    assert!(fetched.index > fetched.base_index, "no entry was replayed");
    restore_alone(&archive, out, builder).await;
}
