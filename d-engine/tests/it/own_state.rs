//! State machines with a database of their own: directory snapshots, local snapshots, and the flush before a purge.

mod damage;
mod hangs;
mod tables;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::recovery::{Restore, SalvageOptions, Survivor, check_snapshots, replay, restore};
use d_engine::storage::EntryKind;
use d_engine::testing::Cluster;
use d_engine::{Entry, Node, NodeBuilder, NodeConfig};

use crate::support::{eventually, ready, stable_leader, until};
use tables::{Control, Tables, newest};

fn durable() -> Arc<Control> {
    Arc::new(Control { is_durable: true, ..Control::default() })
}

fn with_tables(node: NodeBuilder, control: &Arc<Control>) -> NodeBuilder {
    let control = Arc::clone(control);
    node.open_state_machine(move |dir| Tables::open(dir, &control))
}

/// Starts a cluster whose state is `a`, and whose logs are purged.
async fn purged(size: u64, control: &Arc<Control>) -> Cluster {
    let configure = |mut config: NodeConfig| {
        config.repair.automatic = true;
        config.repair.max_per_hour = 0;
        config.snapshot.max_entries_behind = 0;
        stable_leader(config)
    };
    let control = Arc::clone(control);
    let builder = Cluster::builder(size).configure(configure).stores(move |node, _| Ok(with_tables(node, &control)));
    let cluster = builder.start().await.unwrap();
    append_and_purge(&cluster, "a").await;
    cluster
}

async fn append_and_purge(cluster: &Cluster, text: &'static str) {
    cluster.propose(text).await.unwrap();
    cluster.wait_until_caught_up().await.unwrap();
    for node in cluster.nodes() {
        let at = node.snapshot().await.unwrap();
        until("the log is purged", || node.status().purged >= at.index).await;
    }
}

async fn state_of(node: &Node) -> String {
    String::from_utf8(eventually(|| node.read("")).await.response.to_vec()).unwrap()
}

const ACCIDENTS: [fn(&Path); 2] = [|table| fs::remove_file(table).unwrap(), |table| fs::write(table, "?").unwrap()];

#[tokio::test(flavor = "multi_thread")]
async fn a_durable_state_is_neither_copied_for_a_purge_nor_reloaded_after_a_crash() {
    let control = durable();
    let cluster = purged(1, &control).await;
    append_and_purge(&cluster, "b").await;
    cluster.propose("c").await.unwrap();
    cluster.kill(1).await.unwrap();
    assert!(check_snapshots(&cluster.directory(1)).is_empty());
    assert_eq!(state_of(&cluster.restart(1).await.unwrap()).await, "abc");
    assert_eq!([control.snapshots.load(SeqCst), control.installations.load(SeqCst)], [0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_waits_for_the_flush_but_writes_do_not_and_a_failed_flush_keeps_the_only_copy() {
    for is_durable in [true, false] {
        let control = Arc::new(Control { is_durable, ..Control::default() });
        let cluster = purged(1, &control).await;
        let node = cluster.any();
        let at = node.propose("b").await.unwrap().at;
        let flushes = control.flushes.load(SeqCst);
        let gate = control.flush_gate.lock().await;
        let (snapshot, ()) = tokio::join!(node.snapshot(), async {
            until("the flush has begun", || control.flushes.load(SeqCst) > flushes).await;
            node.propose("c").await.unwrap();
            assert!(node.status().snapshot < Some(at.index));
            control.fails_flushes.store(true, SeqCst);
            drop(gate);
        });
        assert_eq!(snapshot.is_err(), is_durable);
        until("only a durable replica has stopped", || node.status().failure.is_some() == is_durable).await;
        cluster.kill(1).await.unwrap();
        assert_eq!(state_of(&cluster.restart(1).await.unwrap()).await, "abc");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_gets_a_directory_that_neither_side_copies() {
    for control in [durable(), Arc::default()] {
        let cluster = purged(1, &control).await;
        assert_eq!(state_of(&cluster.add().await.unwrap()).await, "a");
        let links = |id| newest(&cluster.directory(id).join("state")).unwrap().metadata().unwrap().nlink();
        assert_eq!([links(1), links(2)], [2, 2]);
        assert!(!d_engine::recovery::can_rebuild_state(&cluster.directory(1)));
        append_and_purge(&cluster, "b").await;
        for id in [1, 2] {
            let kept = fs::read_dir(cluster.directory(id).join("snapshots")).unwrap();
            assert!(kept.flatten().all(|snapshot| !snapshot.path().join("files").exists()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn links_rebuild_a_lost_state() {
    for control in [Control::default(), Control { is_durable: true, has_checkpoints: true, ..Control::default() }] {
        let cluster = purged(1, &Arc::new(control)).await;
        cluster.kill(1).await.unwrap();
        fs::remove_dir_all(cluster.directory(1).join("state")).unwrap();
        assert_eq!(state_of(&cluster.restart(1).await.unwrap()).await, "a");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_repairs_a_state_that_is_rolled_back_or_damaged() {
    let cluster = purged(3, &durable()).await;
    let follower = cluster.wait_for_leader().await.unwrap().id() % 3 + 1;
    for (accident, expected) in ACCIDENTS.into_iter().zip(["ab", "abb"]) {
        append_and_purge(&cluster, "b").await;
        cluster.shut_down(follower).await.unwrap();
        accident(&newest(&cluster.directory(follower).join("state")).unwrap());
        assert_eq!(state_of(&cluster.restart(follower).await.unwrap()).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_leaves_its_only_copy_in_place_and_asks_for_a_backup() {
    let cluster = purged(1, &durable()).await;
    cluster.kill(1).await.unwrap();
    let table = newest(&cluster.directory(1).join("state")).unwrap();
    let intact = fs::read(&table).unwrap();
    for accident in ACCIDENTS {
        accident(&table);
        let error = cluster.restart(1).await.err().unwrap().to_string();
        assert!(error.contains("restore a backup"), "{error}");
        assert!(!cluster.directory(1).join("damaged").exists());
    }
    fs::write(table, intact).unwrap();
    assert_eq!(state_of(&cluster.restart(1).await.unwrap()).await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_directory_never_reaches_the_state_machine() {
    let control = durable();
    let cluster = purged(1, &control).await;
    let dir = cluster.directory(1);
    drop(cluster.any().fetch_snapshot(false).await.unwrap());
    cluster.kill(1).await.unwrap();
    let table = newest(&dir.join("state")).unwrap();
    fs::write(&table, fs::read_to_string(&table).unwrap().replace('a', "x")).unwrap();
    fs::remove_file(table).unwrap();
    assert_eq!(check_snapshots(&dir).len(), 1);
    assert!(cluster.restart(1).await.is_err());
    assert_eq!(control.installations.load(SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_survives_archives_replays_salvages_and_recoveries() {
    let builder = |dir: &Path| with_tables(Node::builder(NodeConfig::for_dir(dir)), &durable());
    let open = move |dir: &Path| builder(dir).into_stores();
    let work = tempfile::tempdir().unwrap();
    let path = |name: &str| work.path().join(name);
    let archive = async |source, name| save(source, path(name), SaveOptions::default(), |_, _| {}).await.unwrap();
    let cluster = purged(1, &durable()).await;
    let dir = cluster.directory(1);

    let base = archive(cluster.any().fetch_snapshot(false).await.unwrap(), "base").await;
    let at = base.head().metadata.last_included;
    let entries = vec![Entry::new(at.index + 1, at.term, EntryKind::Command, "b")];
    replay(base, futures_util::stream::iter([Ok(entries)]), open, &path("replayed")).await.unwrap();
    append_and_purge(&cluster, "b").await;
    cluster.shut_down(1).await.unwrap();
    archive(Survivor::open(&dir, open).await.unwrap().into_snapshot().await.unwrap(), "offline").await;
    let salvaged = Survivor::salvage(&dir, SalvageOptions::default(), open).await.unwrap();
    archive(salvaged.into_snapshot().await.unwrap(), "salvaged").await;
    for name in ["replayed", "offline", "salvaged"] {
        let restored = path(&format!("{name}.restored"));
        restore(Archive::open(path(name)).unwrap(), &restored, Restore::new(1, [(1, "127.0.0.1:1")]), open)
            .await
            .unwrap();
        assert_eq!(state_of(&ready(builder(&restored)).await).await, "ab", "{name}");
    }
    Survivor::open(&dir, open).await.unwrap().force_new_cluster().await.unwrap();
    assert_eq!(state_of(&ready(builder(&dir)).await).await, "ab");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_cancels_a_view() {
    let dir = tempfile::tempdir().unwrap();
    let control = Arc::new(Control { has_endless_view: true, ..Control::default() });
    let node = ready(with_tables(Node::builder(NodeConfig::for_dir(dir.path())), &control)).await;
    node.propose("a").await.unwrap();
    let (snapshot, ()) = tokio::join!(node.snapshot(), async {
        until("the snapshot has begun", || control.snapshots.load(SeqCst) > 0).await;
        node.shutdown().await.unwrap();
    });
    assert!(snapshot.is_err());
    assert_eq!(newest(&dir.path().join("snapshots")), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_does_not_vouch_for_a_database_that_the_state_machine_has_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = NodeConfig::for_dir(dir.path());
    config.repair.scrub_interval_ms = 10;
    let node = ready(with_tables(Node::builder(config), &durable())).await;
    node.propose("a").await.unwrap();
    let skipped = || node.report().scrub.and_then(|scrub| scrub.skipped).unwrap_or_default();
    until("the scrub says so", || skipped().contains("StateMachine::scrub")).await;
}
