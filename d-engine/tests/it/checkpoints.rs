//! Checkpoints as snapshots.

use std::path::{Path, PathBuf};

use d_engine::config::Engine;
use d_engine::{Node, NodeConfig};

use crate::support::ready;

fn with_checkpoints(mut config: NodeConfig, engine: Engine) -> NodeConfig {
    (config.storage.engine, config.snapshot.checkpoints, config.snapshot.max_entries_behind) = (Some(engine), true, 0);
    config
}

fn snapshots(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir.join("snapshots")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn has_only_a_checkpoint(dir: &Path) -> bool {
    matches!(&snapshots(dir)[..], [only] if only.join("local-checkpoint").exists())
}

#[tokio::test]
async fn another_engine_takes_ordinary_snapshots_and_an_interrupted_replacement_is_undone() {
    let dir = tempfile::tempdir().unwrap();
    let start = || ready(Node::builder(with_checkpoints(NodeConfig::for_dir(dir.path()), Engine::File)));
    let node = start().await;
    node.put("k", "v").await.unwrap();
    node.snapshot().await.unwrap();
    node.shutdown().await.unwrap();
    assert!(!has_only_a_checkpoint(dir.path()));
    let before = snapshots(dir.path());
    std::fs::rename(&before[0], dir.path().join("snapshots/replaced")).unwrap();
    assert_eq!(start().await.get("k").await.unwrap().value.unwrap(), "v");
    assert_eq!(snapshots(dir.path()), before);
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_rebuilds_a_lost_store_and_never_leaves_the_node() {
    use d_engine::archive::{SaveOptions, save};

    let configure = |config: NodeConfig| match config.node.id {
        1 => with_checkpoints(config, Engine::Rocksdb),
        _ => config,
    };
    let cluster = d_engine::testing::Cluster::builder(1).configure(configure).start().await.unwrap();
    let (node, dir) = (cluster.any(), cluster.directory(1));
    node.keep_history(Some(std::time::Duration::from_secs(600))).await.unwrap();
    for value in ["old", "new"] {
        node.put("k", value).await.unwrap();
        cluster.snapshot(1).await.unwrap();
        assert!(has_only_a_checkpoint(&dir));
    }
    let digest = node.digest().await.unwrap();
    cluster.shut_down(1).await.unwrap();
    std::fs::remove_dir_all(dir.join("kv")).unwrap();
    let node = cluster.restart(1).await.unwrap();
    assert_eq!(node.digest().await.unwrap(), digest);
    assert_eq!(std::fs::read_to_string(dir.join("kv/FORMAT")).unwrap(), "d-engine-rocksdb data 2\n");

    let snapshot = node.fetch_snapshot(false).await.unwrap();
    save(snapshot, dir.with_file_name("archive"), SaveOptions::default(), |_, _| {}).await.unwrap();
    assert!(!has_only_a_checkpoint(&dir));
    node.put("later", "v").await.unwrap();
    cluster.snapshot(1).await.unwrap();
    assert!(has_only_a_checkpoint(&dir));
    assert_eq!(cluster.add().await.unwrap().get_at("k", 1).await.unwrap().value.unwrap(), "old");
    cluster.digests_agree().await.unwrap();
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_repairs_a_table_that_is_damaged_in_both_copies() {
    let configure = |mut config: NodeConfig| {
        (config.repair.automatic, config.repair.max_per_hour) = (true, 0);
        with_checkpoints(config, Engine::Rocksdb)
    };
    let cluster = d_engine::testing::Cluster::builder(3).configure(configure).start().await.unwrap();
    crate::support::eventually(async || cluster.any().put("k", "v").await).await;
    cluster.wait_until_caught_up().await.unwrap();
    for id in 1..=3 {
        cluster.snapshot(id).await.unwrap();
    }
    cluster.shut_down(3).await.unwrap();
    let files = std::fs::read_dir(snapshots(&cluster.directory(3))[0].join("local-checkpoint")).unwrap();
    let table =
        files.map(|file| file.unwrap().path()).find(|path| path.extension().is_some_and(|it| it == "sst")).unwrap();
    std::fs::write(&table, vec![7; table.metadata().unwrap().len() as usize]).unwrap();
    let node = cluster.restart(3).await.unwrap();
    assert_eq!(crate::support::eventually(|| node.get("k")).await.value.unwrap(), "v");
    assert!(cluster.directory(3).join("damaged").exists());
    cluster.digests_agree().await.unwrap();
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn no_ordinary_snapshot_is_built_for_a_member_that_is_down_and_one_after_it_returns() {
    use crate::support::{purge_beyond, stable_leader};

    let configure = |config| stable_leader(with_checkpoints(config, Engine::Rocksdb));
    let cluster = d_engine::testing::Cluster::builder(3).configure(configure).start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let behind = leader.id() % 3 + 1;
    cluster.shut_down(behind).await.unwrap();
    purge_beyond(&leader, leader.put("k", "v").await.unwrap().index).await;
    let checkpoint = leader.status().snapshot;
    // The leader attempts a transfer at each heartbeat until this key expires.
    let timer = d_engine::key_value::Put::new("timer", "").ttl(std::time::Duration::from_secs(1));
    leader.put_with(timer).await.unwrap();
    while leader.get("timer").await.unwrap().record.is_some() {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    assert_eq!(leader.status().snapshot, checkpoint);
    let checkpoint = leader.snapshot().await.unwrap().index;
    assert!(has_only_a_checkpoint(&cluster.directory(leader.id())));

    leader.put("k", "v").await.unwrap();
    let returned = cluster.restart(behind).await.unwrap();
    let mut seen = std::collections::BTreeSet::from([Some(checkpoint)]);
    let catching_up = async {
        while returned.status().applied < checkpoint {
            leader.put("k", "v").await.unwrap();
            seen.insert(leader.status().snapshot);
        }
    };
    tokio::time::timeout(crate::support::WITHIN, catching_up).await.unwrap();
    seen.insert(leader.status().snapshot);
    assert_eq!(seen.len(), 2, "{seen:?}");
}
