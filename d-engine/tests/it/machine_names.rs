//! Data directories, archives and peers of another state machine are refused by name.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::cluster::LocalRouter;
use d_engine::file::FileStorageEngine;
use d_engine::mem::MemKvStore;
use d_engine::recovery::{NodeStores, PartNames, RebuildError, Restore, restore};
use d_engine::state_machine::SharedStateMachine;
use d_engine::{KvStateMachine, Node, NodeConfig, StartupError, StateMachine};

use crate::support::adder::Adder;
use crate::support::counter::{Meter, Tally, Unnamed};
use crate::support::{OverTcp, WITHIN, builder, client_of, founder_in_process, ready, shut_down};

const NAME_FILE: &str = "MACHINE_NAME";

async fn start(dir: &Path, machine: impl SharedStateMachine) -> Result<Node, StartupError> {
    let node = builder(NodeConfig::for_dir(dir).listen("127.0.0.1:0")).state_machine(machine).start().await?;
    node.wait_ready(WITHIN).await?;
    Ok(node)
}

/// Proposes one command to a counter, and returns the count.
async fn count(dir: &Path, machine: impl SharedStateMachine) -> Result<String, StartupError> {
    let node = start(dir, machine).await?;
    let reply = node.propose("one").await.unwrap();
    node.shutdown().await?;
    Ok(String::from_utf8_lossy(&reply.response).into_owned())
}

async fn put(dir: &Path) -> Result<u64, StartupError> {
    let node = d_engine::start(dir).await?;
    let revision = node.put("colour", "blue").await.unwrap().revision;
    node.shutdown().await?;
    Ok(revision)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, StartupError>, names: (&str, &str)) {
    let Err(StartupError::OtherMachine { found, wanted, .. }) = &result else { panic!("{result:?}") };
    assert_eq!((found.as_str(), wanted.as_str()), names);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_value_directory_is_not_replayed_into_a_counter_even_if_it_has_no_name() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert_eq!(put(dir).await.unwrap(), 1);
    for _with_and_without_a_name in 0..2 {
        assert_refused(count(dir, Unnamed::machine()).await, ("key-value", "custom"));
        assert_refused(count(dir, Arc::new(Adder::default())).await, ("key-value", "custom"));
        assert_refused(count(dir, Tally::machine()).await, ("key-value", "tally"));
        let _ = std::fs::remove_file(dir.join(NAME_FILE));
    }
    assert_eq!(put(dir).await.unwrap(), 2);
    assert_eq!(std::fs::read_to_string(dir.join(NAME_FILE)).unwrap(), "key-value\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_directory_can_gain_a_name_and_then_refuses_every_other() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert_eq!(count(dir, Unnamed::machine()).await.unwrap(), "1");
    assert_refused(put(dir).await, ("custom", "key-value"));
    std::fs::remove_file(dir.join(NAME_FILE)).unwrap();
    assert_refused(put(dir).await, ("custom", "key-value"));
    assert_eq!(count(dir, Unnamed::machine()).await.unwrap(), "2");
    assert_eq!(count(dir, Tally::machine()).await.unwrap(), "3");
    assert_refused(count(dir, Meter::machine()).await, ("tally", "meter"));
    assert_refused(count(dir, Unnamed::machine()).await, ("tally", "custom"));
    // What the error recommends after a rename, as an editor may save it.
    std::fs::write(dir.join(NAME_FILE), "\u{feff}meter\r\n").unwrap();
    assert_eq!(count(dir, Meter::machine()).await.unwrap(), "4");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_with_unknown_contents_is_refused_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    std::fs::write(dir.join("raft.redb"), b"redb\0").unwrap();
    let error = put(dir).await.unwrap_err();
    assert!(matches!(&error, StartupError::UnknownContents { found, .. } if found == "raft.redb"), "{error}");
    assert_eq!(std::fs::read_dir(dir).unwrap().count(), 1);
    // What the error recommends.
    std::fs::write(dir.join("ENGINE"), "file\n").unwrap();
    assert_eq!(put(dir).await.unwrap(), 1);
}

/// Saves an archive over the network, and shuts the node down.
async fn save_archive(node: Node, path: &Path) -> Archive {
    let download = client_of(&node).download_snapshot(false).await.unwrap();
    let archive = save(Box::new(download), path, SaveOptions::default(), |_, _| {}).await.unwrap();
    node.shutdown().await.unwrap();
    archive
}

async fn restore_into(archive: &Path, dir: &Path, machine: impl SharedStateMachine) -> Result<(), RebuildError> {
    let machine = machine.into_dyn();
    let open = |dir: &Path| Ok(NodeStores::new(Arc::new(FileStorageEngine::open(dir.join("log"))?), machine));
    let restored = restore(Archive::open(archive).unwrap(), dir, Restore::new(1, [(1, "127.0.0.1:9081")]), open).await;
    assert_eq!(dir.exists(), restored.is_ok(), "a refusal leaves nothing behind");
    restored.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_of_another_state_machine_is_named_and_not_called_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let key_value = || Arc::new(KvStateMachine::new(MemKvStore::new()).unwrap());

    let node = start(&at("1"), Tally::machine()).await.unwrap();
    node.propose("one").await.unwrap();
    let names = save_archive(node, &at("tally")).await.head().names.clone();
    assert_eq!(names, Some(PartNames::new("file", "tally")));
    let node = start(&at("2"), Unnamed::machine()).await.unwrap();
    node.propose("one").await.unwrap();
    assert_eq!(save_archive(node, &at("custom")).await.head().names, None, "released versions can read it");
    let node = start(&at("3"), key_value()).await.unwrap();
    node.put("colour", "blue").await.unwrap();
    assert_eq!(save_archive(node, &at("key-value")).await.head().names, None, "released versions can read it");

    for (archive, machine) in [
        ("tally", key_value().into_dyn()),
        ("tally", Meter::machine().into_dyn()),
        ("custom", key_value().into_dyn()),
        ("key-value", Unnamed::machine().into_dyn()),
    ] {
        let error = restore_into(&at(archive), &at("new"), machine).await.unwrap_err();
        assert!(matches!(&error, RebuildError::OtherMachine { found, .. } if found == archive), "{error}");
    }
    for archive in ["tally", "custom"] {
        let new = at(&format!("from-{archive}"));
        restore_into(&at(archive), &new, Tally::machine()).await.unwrap();
        assert_refused(count(&new, Meter::machine()).await, ("tally", "meter"));
        assert_eq!(count(&new, Tally::machine()).await.unwrap(), "2");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_restore_is_an_error_that_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("old"), Tally::machine()).await.unwrap();
    for _ in 0..7 {
        node.propose("one").await.unwrap();
    }
    let archive = save_archive(node, &dir.path().join("archive")).await;
    let error = restore_into(archive.path(), &dir.path().join("new"), Tally::machine()).await.unwrap_err();
    assert!(error.to_string().contains("an unreadable count"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_state_machine_is_not_added() {
    let net = OverTcp::new(2);
    let leader = ready(builder(net.config(1))).await;
    let joining = builder(net.config(2).join(net.address(1)));
    let other = joining.state_machine(Tally::machine()).start().await.unwrap();
    let error = leader.add_learner(2, net.address(2)).await.unwrap_err().to_string();
    assert!(error.contains(r#"node 2 runs the state machine "tally", but node 1 runs "key-value""#), "{error}");
    assert_eq!(leader.status().members.len(), 1);
    shut_down([other, leader]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn founders_with_different_state_machines_refuse_each_other_and_say_why() {
    let net = OverTcp::new(2);
    let one = builder(net.founder(1)).start().await.unwrap();
    let other = builder(net.founder(2)).state_machine(Tally::machine()).start().await.unwrap();
    let why = r#"node 1 runs the state machine "key-value", but node 2 runs "tally""#;
    let reported =
        async { while !one.wait_ready(Duration::from_millis(20)).await.unwrap_err().to_string().contains(why) {} };
    tokio::time::timeout(WITHIN, reported).await.unwrap();
    assert_eq!((one.status().cluster, other.status().cluster), (0, 0));
    shut_down([one, other]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_in_one_process_compare_names_too_and_a_name_can_be_introduced_node_by_node() {
    let (dir, router) = (tempfile::tempdir().unwrap(), LocalRouter::new());
    let founder = async |id: u64, machine: Arc<dyn StateMachine>| {
        let node = builder(founder_in_process(id, dir.path().join(id.to_string())));
        node.in_process(&router).state_machine(machine).start().await.unwrap()
    };
    let mut nodes = vec![founder(1, Tally::machine().into_dyn()).await];
    for id in [2, 3] {
        nodes.push(founder(id, Unnamed::machine().into_dyn()).await);
    }
    for node in &nodes {
        node.wait_ready(WITHIN).await.unwrap();
    }
    nodes.pop().unwrap().shutdown().await.unwrap();
    nodes.push(founder(3, Meter::machine().into_dyn()).await);
    assert!(nodes[0].service().report_of(3, false).await.is_err());
    assert!(nodes[0].service().report_of(2, false).await.is_ok());
    shut_down(nodes).await;
}
