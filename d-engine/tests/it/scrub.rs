//! The scrub of a running node, and the salvage of a damaged directory.
#![cfg(feature = "embedded")]

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use d_engine::archive::{SaveOptions, save};
use d_engine::recovery::{RebuildError, SalvageOptions, Salvaged, Survivor, check_snapshots, file_stores};
use d_engine::state_machine::SnapshotContent;
use d_engine::{Node, NodeConfig};

use crate::support::{builder, ready, until};

fn value(number: u8) -> Vec<u8> {
    vec![b'A' + number; 200]
}

async fn put(node: &Node, numbers: std::ops::Range<u8>) {
    for number in numbers {
        node.put(vec![b'k', number], value(number)).await.unwrap();
    }
}

async fn start(dir: &Path, scrub_interval_ms: u64) -> Node {
    let mut config = NodeConfig::new(1, dir);
    config.repair.scrub_interval_ms = scrub_interval_ms;
    ready(builder(config)).await
}

async fn stop(node: Node) {
    node.shutdown().await.unwrap();
}

/// Writes keys 0 to 2 before a snapshot, and keys 3 to 7 after it.
async fn stopped_node(dir: &Path) {
    let node = start(dir, 0).await;
    put(&node, 0..3).await;
    node.snapshot().await.unwrap();
    put(&node, 3..8).await;
    stop(node).await;
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

fn image(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    files(dir).into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Changes one byte of a value in the file below `dir` with the given name or extension.
fn corrupt(dir: &Path, ending: &str, number: u8) {
    let found = files(dir)
        .into_iter()
        .filter(|path| path.to_str().unwrap().ends_with(ending))
        .find_map(|path| Some((fs::read(&path).ok()?.windows(200).position(|found| found == value(number))?, path)));
    let (at, path) = found.unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"!", at as u64 + 9).unwrap();
}

fn set_aside(dir: &Path) -> usize {
    let is_damaged = |path: &&PathBuf| path.strip_prefix(dir).unwrap().to_str().unwrap().contains("damaged");
    files(dir).iter().filter(is_damaged).filter(|path| path.metadata().unwrap().len() > 0).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_repairs_its_log_checkpoint_and_snapshot_and_keeps_the_damaged_files() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path();
    stopped_node(dir).await;
    // After the restart, the entries are only on disk.
    let node = start(dir, 10).await;
    for (count, (ending, number)) in (1..).zip([(".wal", 5), ("checkpoint", 4), ("snapshot.bin", 7)]) {
        let before = set_aside(dir);
        corrupt(dir, ending, number);
        until(ending, || node.report().repairs.len() >= count && set_aside(dir) > before).await;
        let repairs = node.report().repairs;
        assert!(repairs.len() == count && repairs[0].reason.contains(ending), "{repairs:?}");
    }
    until("a scrub has finished", || node.report().scrub.is_some()).await;
    let scrub = node.report().scrub.unwrap();
    assert!(scrub.damage.is_none() && scrub.bytes > 0, "{scrub:?}");
    stop(node).await;
    assert!(d_engine::file::inspect(dir.join("log")).unwrap().damage.is_empty() && check_snapshots(dir).is_empty());
    let node = start(dir, 0).await;
    assert_eq!(node.get(vec![b'k', 5]).await.unwrap().value.unwrap(), value(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn scrubs_raise_no_alarm_during_writes_snapshots_and_purges() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), 1).await;
    for _ in 0..12 {
        put(&node, 0..3).await;
        node.snapshot().await.unwrap();
    }
    until("a scrub has finished", || node.report().scrub.is_some()).await;
    let report = node.report();
    assert!(report.repairs.is_empty() && report.scrub.unwrap().damage.is_none() && set_aside(dir.path()) == 0);
}

#[tokio::test]
async fn a_shutdown_interrupts_a_scrub() {
    let dir = tempfile::tempdir().unwrap();
    stopped_node(dir.path()).await;
    let mut config = NodeConfig::new(1, dir.path());
    (config.repair.scrub_interval_ms, config.repair.scrub_bytes_per_s) = (1, 1);
    let node = ready(builder(config)).await;
    put(&node, 0..1).await;
    assert!(node.report().scrub.is_none(), "at one byte per second, it takes hours");
    // This fails if a thread is still running.
    stop(node).await;
}

/// Salvages the directory, and returns the report and the number of keys.
async fn salvage(dir: &Path, options: SalvageOptions) -> Result<(Salvaged, u64), RebuildError> {
    let (before, out) = (image(dir), tempfile::tempdir().unwrap());
    let survivor = Survivor::salvage(dir, options, file_stores).await?;
    let salvaged = survivor.salvaged().unwrap().clone();
    let source = survivor.into_snapshot().await?;
    let mut archive = save(source, out.path().join("archive"), SaveOptions::default(), |_, _| {}).await.unwrap();
    assert!(image(dir) == before, "the directory was changed");
    assert_eq!(fs::read_dir(dir.parent().unwrap()).unwrap().count(), 1, "the working directory is removed");
    Ok((salvaged, SnapshotContent::read(archive.snapshot().unwrap()).unwrap().keys))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_takes_the_newest_state_that_is_left_and_names_the_lost_entries() {
    let place = tempfile::tempdir().unwrap();
    let (dir, options) = (&place.path().join("n1"), SalvageOptions::default());
    stopped_node(dir).await;
    corrupt(dir, ".wal", 6);
    let (all, keys) = salvage(dir, options).await.unwrap();
    assert_eq!((keys, &all.snapshot, &all.lost, all.committed), (8, &None, &None, all.last), "the checkpoint has all");

    corrupt(dir, "checkpoint", 0);
    fs::write(dir.join("log/hard_state"), "garbage").unwrap();
    let (part, keys) = salvage(dir, options).await.unwrap();
    assert_eq!((keys, part.committed, part.last), (6, all.last - 5, all.last - 2));
    assert!(part.snapshot.is_some() && part.lost == Some(all.last - 1..=all.last), "{part:?}");

    let survivor = Survivor::salvage(dir, options, file_stores).await.unwrap();
    let old = survivor.force_new_cluster().await.unwrap().old;
    let node = start(dir, 0).await;
    assert_eq!(node.get(vec![b'k', 5]).await.unwrap().value.unwrap(), value(5));
    assert_eq!(node.get(vec![b'k', 7]).await.unwrap().value, None, "it follows the damaged entry");
    assert_eq!(fs::read(old.join("log/hard_state")).unwrap(), b"garbage");
    let running = Survivor::salvage(dir, options, file_stores).await.unwrap_err();
    assert!(running.to_string().contains("in use by another process"), "{running}");

    corrupt(&old, "snapshot.bin", 0);
    let nothing = Survivor::salvage(&old, options, file_stores).await;
    assert!(matches!(nothing, Err(RebuildError::NotRecoverable { .. })), "{nothing:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_directory_is_used_only_on_request() {
    let place = tempfile::tempdir().unwrap();
    let (dir, mut options) = (&place.path().join("n1"), SalvageOptions::default());
    stopped_node(dir).await;
    for (stage, why) in [("diverged", "a test"), ("setting-aside", "its state differs from the majority")] {
        fs::write(dir.join("REPAIR"), format!("d-engine repair 1\n{stage}\n5\n\n{why}\n")).unwrap();
        assert!(matches!(Survivor::open(dir, file_stores).await, Err(RebuildError::Diverged { .. })));
        assert!(matches!(salvage(dir, options).await, Err(RebuildError::Diverged { .. })));
    }
    options.allow_diverged = true;
    let (salvaged, keys) = salvage(dir, options).await.unwrap();
    assert!(salvaged.is_diverged && keys == 8);
}
