//! Damage in a database that snapshots link to: archives do not vouch for it, and a snapshot that finds it causes a repair.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::cluster::FailureKind;
use d_engine::recovery::{DataCheck, NodeStores, RebuildError, Restore, check_archive, restore, save_checked};
use d_engine::{Error, Node, NodeConfig};

use super::tables::{Control, newest};
use super::{durable, purged, state_of, with_tables};
use crate::support::until;

fn rot(data_dir: &Path) {
    let table = newest(&data_dir.join("state")).unwrap();
    let mut bytes = fs::read(&table).unwrap();
    *bytes.last_mut().unwrap() = b'!';
    fs::write(table, bytes).unwrap();
}

fn scrubbing(dir: &Path) -> Result<NodeStores, Error> {
    let control = Arc::new(Control { is_durable: true, scrubs: true, ..Control::default() });
    with_tables(Node::builder(NodeConfig::for_dir(dir)), &control).into_stores()
}

fn silent(dir: &Path) -> Result<NodeStores, Error> {
    with_tables(Node::builder(NodeConfig::for_dir(dir)), &durable()).into_stores()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_of_links_is_verified_only_if_its_own_data_was_read() {
    let work = tempfile::tempdir().unwrap();
    let path = work.path().join("archive");
    let cluster = purged(1, &durable()).await;
    let snapshot = async || cluster.any().fetch_snapshot(false).await.unwrap();
    let intact = save(snapshot().await, &path, SaveOptions::default(), |_, _| {}).await.unwrap();

    rot(&cluster.directory(1));
    cluster.propose("b").await.unwrap();
    let replacing = SaveOptions::default().replacing();
    let (damaged, found) = save_checked(snapshot().await, path.clone(), replacing, |_, _| {}, scrubbing).await.unwrap();
    assert_eq!(found, DataCheck::Damaged(Error::corrupt("a table is rotten").to_string()));
    assert_eq!(Archive::open(&path).unwrap().checksum(), intact.checksum(), "the intact archive stays");
    assert_eq!(check_archive(intact, scrubbing, work.path()).await.unwrap().1, DataCheck::Verified);
    let (damaged, found) = check_archive(damaged, silent, work.path()).await.unwrap();
    assert!(matches!(&found, DataCheck::NotChecked(why) if why.contains("StateMachine::scrub")), "{found:?}");
    assert_eq!(work.path().read_dir().unwrap().count(), 2, "no temporary copy is left");

    let dir = work.path().join("restored");
    let request = Restore::new(1, [(1, "127.0.0.1:1")]);
    let refused = restore(Archive::open(damaged.path()).unwrap(), &dir, request.clone(), scrubbing).await;
    assert!(matches!(refused, Err(RebuildError::DamagedArchive { .. })) && !dir.exists(), "{refused:?}");
    assert!(restore(damaged, &dir, request.clone().allow_damage(), scrubbing).await.unwrap().is_unverified);
    let restored = restore(Archive::open(&path).unwrap(), work.path().join("intact"), request, scrubbing).await;
    assert!(!restored.unwrap().is_unverified);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_snapshots_find_damage_hands_over_and_is_repaired() {
    repairs_damage_that_a_snapshot_finds(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_that_reads_nothing_does_not_prevent_that_repair() {
    repairs_damage_that_a_snapshot_finds(false).await;
}

async fn repairs_damage_that_a_snapshot_finds(scrubs: bool) {
    let control = Arc::new(Control { is_durable: true, scrubs, checks_snapshots: true, ..Control::default() });
    let cluster = purged(3, &control).await;
    let leader = cluster.wait_for_leader().await.unwrap();
    let id = leader.id();
    rot(&cluster.directory(id));
    assert!(leader.fetch_snapshot(true).await.is_err());
    until("the node has stopped", || {
        leader.report().failure_kind == Some(FailureKind::Damaged) && leader.status().has_failed()
    })
    .await;
    assert_ne!(cluster.wait_for_leader().await.unwrap().id(), id);
    cluster.propose("b").await.unwrap();

    drop(leader);
    // The shutdown reports the damage. A killed node would be cut off from its peers during the repair.
    let _ = cluster.shut_down(id).await;
    let repaired = cluster.restart(id).await.unwrap();
    assert_eq!(state_of(&repaired).await, "ab");
    repaired.fetch_snapshot(true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_fails_once_is_taken_again_and_stops_nothing() {
    let control = durable();
    let cluster = purged(3, &control).await;
    let leader = cluster.wait_for_leader().await.unwrap();
    let dir = cluster.directory(leader.id());
    control.passing_faults.store(1, SeqCst);
    assert!(leader.fetch_snapshot(true).await.is_err());
    let has_portable = || {
        dir.join("snapshots")
            .read_dir()
            .unwrap()
            .flatten()
            .any(|it| it.path().join("files").exists() && !it.path().ends_with("building"))
    };
    until("the node has read its state again", has_portable).await;
    leader.propose("b").await.unwrap();
    assert!(leader.report().scrub.is_none_or(|scrub| scrub.damage.is_none()) && !dir.join("REPAIR").exists());
}
