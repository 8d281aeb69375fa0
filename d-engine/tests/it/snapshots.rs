//! Snapshots on one node: taking them, purging the log, and restarting from them.
#![cfg(feature = "embedded")]

mod sharing;
mod transfers;

use std::path::Path;

use d_engine::archive::{SaveOptions, save};
use d_engine::testing::Cluster;
use d_engine::{Node, NodeConfig, Operation};

use crate::support::{WITHIN, builder, ready, stable_leader, until};

/// Purges everything up to a snapshot, in small segments, so that files are deleted.
fn config(dir: &Path) -> NodeConfig {
    let mut config = purging(NodeConfig::for_dir(dir));
    config.storage.segment_bytes_max = 64 << 10;
    config
}

fn purging(mut config: NodeConfig) -> NodeConfig {
    config.snapshot.max_entries_behind = 0;
    config
}

async fn start(config: NodeConfig) -> Node {
    ready(builder(config)).await
}

async fn fill(node: &Node, count: usize) {
    for i in 0..count {
        node.put(format!("key{i}"), vec![b'v'; 1024]).await.unwrap();
    }
}

/// Waits until the log is purged up to at least `index`.
async fn purged(node: &Node, index: u64) {
    until("the log is purged", || node.status().purged >= index).await;
}

/// Total size of the files below `path`. A file that is deleted meanwhile counts as empty.
fn len_of(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| len_of(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_after_a_purge_finds_the_state_and_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path())).await;
    fill(&node, 200).await;
    let at = node.snapshot().await.unwrap();
    assert_eq!(node.snapshot().await.unwrap(), at, "nothing has been written since");
    purged(&node, at.index).await;
    node.put("after", "1").await.unwrap();
    let digest = node.digest().await.unwrap().digest;
    node.shutdown().await.unwrap();

    let node = start(config(dir.path())).await;
    let status = node.status();
    assert_eq!((status.snapshot, status.purged), (Some(at.index), at.index));
    assert_eq!(node.digest().await.unwrap().digest, digest);
    node.put("again", "2").await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_is_behind_the_purged_log_starts_from_the_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path())).await;
    fill(&node, 50).await;
    let at = node.snapshot().await.unwrap();
    purged(&node, at.index).await;
    node.put("after", "1").await.unwrap();
    let digest = node.digest().await.unwrap().digest;
    node.shutdown().await.unwrap();
    // What a crash may leave of a machine that is not synced.
    std::fs::remove_dir_all(dir.path().join("kv")).unwrap();

    let node = start(config(dir.path())).await;
    assert_eq!(node.digest().await.unwrap().digest, digest);
    node.shutdown().await.unwrap();

    std::fs::remove_dir_all(dir.path().join("kv")).unwrap();
    std::fs::remove_dir_all(dir.path().join("snapshots")).unwrap();
    let refused = builder(config(dir.path())).start().await.unwrap_err().to_string();
    assert!(refused.contains("neither the log nor any snapshot"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_made_by_policy_and_the_log_does_not_grow_for_ever() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.snapshot.entries = 100;
    config.snapshot.kept = 1;
    let node = start(config).await;
    fill(&node, 1800).await;
    purged(&node, 1500).await;
    let (log, written) = (dir.path().join("log"), 1800 * 1024);
    until("the log is less than half of what was written", || (64 << 10..written / 2).contains(&len_of(&log))).await;
    let names: Vec<_> = std::fs::read_dir(dir.path().join("snapshots")).unwrap().collect();
    assert!(names.len() <= 2, "one kept, one being built: {names:?}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn time_alone_makes_a_snapshot_due_only_if_something_was_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.snapshot.interval_s = 1;
    let node = start(config).await;
    let written = node.put("a", "b").await.unwrap();
    purged(&node, written.index).await;
    assert_eq!(node.status().snapshot, Some(written.index));
    node.shutdown().await.unwrap();
}

/// Changes a byte in the middle of each file of this name below a directory.
fn damage(dir: &Path, name: &str) {
    for entry in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if entry.is_dir() {
            damage(&entry, name);
        } else if entry.file_name().is_some_and(|found| found == name) {
            let mut bytes = std::fs::read(&entry).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            std::fs::write(&entry, bytes).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_snapshot_is_damaged_or_gone_makes_another_for_the_follower_that_needs_it() {
    let lose = |dir: &Path| std::fs::remove_dir_all(dir).unwrap();
    for spoil in [|dir: &Path| damage(dir, "snapshot.bin"), lose] {
        let cluster = Cluster::builder(3).configure(|config| stable_leader(purging(config))).start().await.unwrap();
        let leader = cluster.wait_for_leader().await.unwrap();
        let behind = cluster.ids().into_iter().find(|id| *id != leader.id()).unwrap();
        cluster.shut_down(behind).await.unwrap();
        let before = leader.put("first", "1").await.unwrap().index;
        let purging = async {
            // At first the stopped node still holds it back.
            while leader.status().purged < before {
                fill(&leader, 10).await;
                leader.snapshot().await.unwrap();
            }
        };
        tokio::time::timeout(WITHIN, purging).await.expect("the log is purged in time");
        spoil(&cluster.directory(leader.id()).join("snapshots"));
        cluster.restart(behind).await.unwrap();
        cluster.wait_until_caught_up().await.unwrap();
        cluster.digests_agree().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_is_whole_although_the_snapshot_on_disk_was_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path())).await;
    fill(&node, 20).await;
    let at = node.snapshot().await.unwrap();
    damage(&dir.path().join("snapshots"), "snapshot.bin");
    let source = node.fetch_snapshot(false).await.unwrap();
    let archive = save(source, dir.path().join("archive"), SaveOptions::default(), |_, _| {}).await.unwrap();
    assert_eq!(archive.head().metadata.last_included, at);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_checkpoint_is_rebuilt_reported_and_kept_without_automatic_repair() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path())).await;
    fill(&node, 50).await;
    let at = node.snapshot().await.unwrap();
    purged(&node, at.index).await;
    node.put("after", "1").await.unwrap();
    let digest = node.digest().await.unwrap().digest;
    node.shutdown().await.unwrap();

    for count in 1..=2 {
        damage(&dir.path().join("kv"), "checkpoint");
        let node = start(config(dir.path())).await;
        assert_eq!(node.digest().await.unwrap().digest, digest);
        let repairs = node.report().repairs;
        assert_eq!((repairs.len(), &*repairs[0].method), (count, "rebuild"));
        assert!(repairs[0].reason.contains("checkpoint") && !dir.path().join("REPAIR").exists(), "{repairs:?}");
        let folders = std::fs::read_dir(dir.path().join("damaged")).unwrap().map(|folder| folder.unwrap().path());
        assert_eq!(folders.filter(|folder| folder.join("kv/checkpoint").exists()).count(), count);
        node.shutdown().await.unwrap();
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn only_the_owner_can_read_a_nodes_files_even_in_a_directory_of_an_earlier_version() {
    use std::os::unix::fs::PermissionsExt as _;
    fn modes(dir: &Path, found: &mut Vec<(std::path::PathBuf, u32)>) {
        for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            let mode = path.metadata().unwrap().permissions().mode() & 0o777;
            if path.is_dir() {
                modes(&path, found);
            }
            found.push((path, mode));
        }
    }
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().join("data");
    let node = start(config(&dir)).await;
    fill(&node, 100).await;
    node.snapshot().await.unwrap();
    let source = node.fetch_snapshot(false).await.unwrap();
    save(source, place.path().join("archive"), SaveOptions::default(), |_, _| {}).await.unwrap();
    node.shutdown().await.unwrap();
    let mut found = Vec::new();
    modes(place.path(), &mut found);
    assert!(found.len() > 10, "{found:?}");
    assert!(found.iter().all(|(path, mode)| *mode == if path.is_dir() { 0o700 } else { 0o600 }), "{found:?}");

    let kept = ["log", "kv", "snapshots"].map(|name| dir.join(name));
    for dir in &kept {
        std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let node = start(config(&dir)).await;
    for dir in &kept {
        assert_eq!(dir.metadata().unwrap().permissions().mode() & 0o777, 0o700, "{}", dir.display());
    }
    node.shutdown().await.unwrap();
}

/// A program that remembers which configuration it has seen finds the same one after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_configuration_keeps_its_index_when_its_entry_is_purged_and_the_node_restarts() {
    let cluster = Cluster::builder(1).configure(purging).start().await.unwrap();
    let same = Operation::Move { node: 1, address: "in-process:1".into() };
    let seen = cluster.any().operate(same.clone()).await.unwrap().index;
    for restart in 0..2 {
        for count in 0..20 {
            cluster.any().put(format!("k{count}"), restart.to_string()).await.unwrap();
        }
        assert!(cluster.snapshot(1).await.unwrap().index > seen + 10);
        cluster.kill(1).await.unwrap();
        cluster.restart(1).await.unwrap();
        cluster.wait_for_leader().await.unwrap();
        assert_eq!(cluster.any().operate(same.clone()).await.unwrap().index, seen, "restart {restart}");
    }
}
