//! The stream of committed entries, its holds on the log, and damage in old entries.
#![cfg(feature = "embedded")]

use std::path::Path;

use d_engine::file::FileStorageEngine;
use d_engine::storage::{Entry, LogStore as _, StorageEngine as _};
use d_engine::testing::Cluster;
use d_engine::{Committed, Error, Node, NodeConfig};
use tokio::time::timeout;

use crate::support::{WITHIN, alone_in_memory, builder, make_leader, purge_beyond, ready, stable_leader, until};

const VALUE: [u8; 1024] = [b'v'; 1024];

/// Writes `count` values, and returns the index of the last one.
async fn fill(node: &Node, count: usize) -> u64 {
    let mut last = 0;
    for i in 0..count {
        let command = d_engine::command::KvCommand::Put { key: format!("key{i}").into(), value: VALUE.to_vec().into() };
        last = node.propose(command.encode()).await.unwrap().at.index;
    }
    last
}

async fn next(stream: &mut Committed) -> Result<Option<Vec<Entry>>, Error> {
    timeout(WITHIN, stream.next(4096)).await.unwrap()
}

async fn read_through(stream: &mut Committed, last: u64) -> Vec<Entry> {
    let mut entries = Vec::<Entry>::new();
    while entries.last().is_none_or(|entry| entry.index < last) {
        let batch = next(stream).await.unwrap().unwrap();
        assert!(batch.iter().map(Entry::encoded_len).sum::<usize>() <= 4096);
        entries.extend(batch);
    }
    entries.retain(|entry| entry.index <= last);
    entries
}

#[tokio::test(flavor = "multi_thread")]
async fn the_slowest_stream_holds_the_log_until_it_releases_or_is_dropped() {
    let node = alone_in_memory().await;
    let (mut slow, mut fast) = (node.committed(1).unwrap(), node.committed(0).unwrap());
    let last = fill(&node, 20).await;
    let entries = read_through(&mut fast, last).await;
    assert!(entries.iter().map(|entry| entry.index).eq(1..=last));
    fast.release(last - 5);
    node.snapshot().await.unwrap();
    assert_eq!(read_through(&mut slow, last).await, entries);
    let bytes = entries.iter().map(|entry| entry.encoded_len() as u64).sum();
    until("the hold is measured", || slow.held_bytes() >= bytes).await;
    assert!(fast.held_bytes() < bytes / 2);
    assert_eq!(node.status().purged, 0);

    drop(slow);
    let later = fill(&node, 1).await;
    node.snapshot().await.unwrap();
    until("the released entries are purged", || node.status().purged == last - 5).await;
    fast.release(later);
    until("the rest is purged", || node.status().purged >= later).await;
    let oldest = fill(&node, 1).await;
    assert!(next(&mut fast).await.unwrap().unwrap()[0].index > later, "released entries are skipped");
    assert!(read_through(&mut node.committed(0).unwrap(), oldest).await[0].index > later);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_falls_too_far_behind_loses_its_hold_and_can_skip_the_gap() {
    let node = alone_in_memory().await;
    let mut stream = node.committed(1).unwrap();
    stream.set_max_held_bytes(10 << 10);
    fill(&node, 20).await;
    let at = node.snapshot().await.unwrap();
    until("the log is purged", || node.status().purged == at.index).await;
    let Err(Error::Compacted { first }) = next(&mut stream).await else { panic!("the gap is not reported") };
    assert_eq!(first, at.index + 1);
    stream.release(first - 1);
    fill(&node, 1).await;
    assert_eq!(next(&mut stream).await.unwrap().unwrap()[0].index, first);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_ends_the_stream_and_frees_the_directory_and_older_entries_count_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = ready(builder(NodeConfig::for_dir(dir.path()))).await;
    let last = fill(&node, 5).await;
    let mut stream = node.committed(last + 1000).unwrap();
    let (end, stopped) = tokio::join!(next(&mut stream), node.shutdown());
    stopped.unwrap();
    assert!(end.unwrap().is_none() && node.committed(1).is_err());

    let node = ready(builder(NodeConfig::for_dir(dir.path()))).await;
    let resumed = node.committed(1).unwrap();
    until("the hold is measured", || resumed.held_bytes() > 5 * VALUE.len() as u64).await;
    assert!(next(&mut stream).await.unwrap().is_none());
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_streams_the_leaders_entries_and_reports_the_gap_of_an_installed_snapshot() {
    let cluster = Cluster::builder(3).configure(stable_leader).start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let follower = cluster.node(leader.id() % 3 + 1).unwrap();
    let mut stream = follower.committed(1).unwrap();
    let last = fill(&leader, 3).await;
    assert_eq!(read_through(&mut stream, last).await, read_through(&mut leader.committed(1).unwrap(), last).await);

    cluster.isolate(follower.id());
    let missed = fill(&leader, 3).await;
    purge_beyond(&leader, missed).await;
    cluster.heal();
    until("the snapshot is installed", || follower.status().purged >= missed).await;
    assert!(matches!(next(&mut stream).await, Err(Error::Compacted { first }) if first > missed));
}

/// Flips a bit in a value in the oldest segment that has one. The log does not read that segment when it opens.
fn damage_old_entry(dir: &Path) {
    let files = std::fs::read_dir(dir.join("log/wal")).unwrap().map(|file| file.unwrap().path());
    let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|it| it == "wal")).collect();
    segments.sort();
    let mut bytes = std::fs::read(&segments[0]).unwrap();
    let at = bytes.windows(64).rposition(|window| window == &VALUE[..64]).unwrap();
    bytes[at] ^= 16;
    std::fs::write(&segments[0], bytes).unwrap();
}

fn small_segments(mut config: NodeConfig) -> NodeConfig {
    config.storage.segment_bytes_max = 64 << 10;
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_read_an_old_entry_purges_it_and_sends_a_snapshot() {
    let cluster = Cluster::builder(3).configure(|config| small_segments(stable_leader(config))).start().await.unwrap();
    make_leader(&cluster.any(), 1).await;
    cluster.shut_down(3).await.unwrap();
    cluster.node(1).unwrap().put("first", "1").await.unwrap();
    let too_old = cluster.snapshot(1).await.unwrap();
    let last = fill(&cluster.node(1).unwrap(), 140).await;
    cluster.shut_down(1).await.unwrap();
    damage_old_entry(&cluster.directory(1));

    let leader = cluster.restart(1).await.unwrap();
    leader.wait_ready(WITHIN).await.unwrap();
    make_leader(&leader, 1).await;
    let behind = cluster.restart(3).await.unwrap();
    until("the follower has caught up", || behind.status().applied >= last).await;
    let status = leader.status();
    assert!(status.failure.is_none() && status.purged > too_old.index, "{status:?}");
    cluster.digests_agree().await.unwrap();
    until("the repair is recorded", || std::fs::exists(cluster.directory(1).join("REPAIRS")).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_has_lost_acknowledged_entries_stops_and_is_marked_for_repair() {
    let cluster = Cluster::builder(3).configure(stable_leader).start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let id = leader.id() % 3 + 1;
    let last = fill(&leader, 3).await;
    let has_acknowledged = || leader.status().members.iter().any(|it| it.node == id && it.matched >= Some(last));
    until("the follower has acknowledged the entries", has_acknowledged).await;
    cluster.shut_down(id).await.unwrap();

    let dir = cluster.directory(id);
    std::fs::remove_dir_all(dir.join("kv")).unwrap();
    let log = FileStorageEngine::open(dir.join("log")).unwrap().log_store();
    log.truncate(last).await.unwrap();
    log.flush().await.unwrap();
    drop(log);
    let failure = timeout(WITHIN, cluster.restart(id).await.unwrap().failed()).await.unwrap().to_string();
    assert!(failure.contains("acknowledged entries"), "{failure}");
    assert!(std::fs::read_to_string(dir.join("REPAIR")).unwrap().contains("\nlost\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_reports_a_damaged_entry_and_the_node_purges_it() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || ready(builder(small_segments(NodeConfig::for_dir(dir.path())))).await;
    let node = start().await;
    let last = fill(&node, 140).await;
    node.shutdown().await.unwrap();
    damage_old_entry(dir.path());

    let node = start().await;
    let mut stream = node.committed(1).unwrap();
    let error = timeout(WITHIN, stream.next(usize::MAX)).await.unwrap().unwrap_err();
    // The node may have found the damage first.
    assert!(matches!(error, Error::Compacted { .. }) || error.to_string().contains(".wal offset"), "{error}");
    until("the damage is purged", || node.status().purged > 0).await;
    stream.release(node.status().purged);
    read_through(&mut stream, last).await;
    node.shutdown().await.unwrap();
}
