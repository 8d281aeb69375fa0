//! The inventory's commands, its second version, an existing file, and its WAL.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::time::{Duration, Instant};

use d_engine::state_machine::{Bytes, Entry, EntryKind, Error, LogId, OnDisk, OnDiskState as _, Result, StateMachine};
use d_engine::testing::Cluster;
use inventory::{FILE, Inventory, items};
use rusqlite::Connection;

const RECEIVE: &str = r#"{"id": "a", "change": {"receive": {"sku": "bolt", "quantity": 5}}}"#;
const SHIP: &str = r#"{"change": {"ship": {"sku": "bolt", "quantity": 3}}}"#;
const REMOVE: &str = r#"{"change": {"remove": {"sku": "bolt"}}}"#;
const ADD_LOCATIONS: &str = r#"{"change": "add_locations"}"#;
const MOVE: &str = r#"{"change": {"move": {"sku": "bolt", "location": "A1"}}}"#;
const LIST: &str = r#"{"list": {"after": ""}}"#;

async fn apply(machine: &dyn StateMachine, commands: &[&str]) -> Result<Vec<Bytes>> {
    let entry = |(index, command): (u64, &&str)| Entry::new(index, 1, EntryKind::Command, command);
    let chunk = (machine.last_applied().index + 1..).zip(commands).map(entry).collect();
    Ok(machine.apply(chunk).await?.into_iter().map(|result| result.response).collect())
}

fn list(machine: &dyn StateMachine) -> Bytes {
    machine.read_at(LIST.into()).unwrap().0
}

#[tokio::test]
async fn a_retry_and_a_refusal_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let machine = OnDisk::<Inventory>::open(dir.path()).unwrap();
    let responses = apply(&machine, &[RECEIVE, SHIP, RECEIVE, SHIP]).await.unwrap();
    let five = r#"{"quantity":5}"#;
    assert_eq!(responses, [five, r#"{"quantity":2}"#, five, r#"{"refused":"not enough in stock"}"#]);
    assert_eq!(list(&machine), r#"[{"sku":"bolt","quantity":2}]"#);
    assert_eq!(apply(&machine, &[REMOVE, REMOVE]).await.unwrap(), [r#""done""#, r#"{"refused":"no such item"}"#]);
    assert_eq!(list(&machine), "[]");
}

#[tokio::test]
async fn version_1_stops_at_the_new_column_and_version_2_continues() {
    let dir = tempfile::tempdir().unwrap();
    let old = OnDisk::<Inventory<1>>::open(dir.path()).unwrap();
    apply(&old, &[RECEIVE]).await.unwrap();
    let error = apply(&old, &[ADD_LOCATIONS]).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported { .. }), "{error}");
    let digest = |machine: &dyn StateMachine| machine.begin_digest().unwrap().unwrap().digest(&mut |_| Ok(())).unwrap();
    let before = digest(&old);
    drop(old);

    let new = OnDisk::<Inventory<2>>::open(dir.path()).unwrap();
    assert_eq!(digest(&new), before);
    let responses = apply(&new, &[MOVE, ADD_LOCATIONS, ADD_LOCATIONS]).await.unwrap();
    assert!(responses[0].starts_with(br#"{"refused""#));
    assert_ne!(digest(&new), before);
    apply(&new, &[MOVE, SHIP]).await.unwrap();
    assert_eq!(list(&new), r#"[{"sku":"bolt","quantity":2,"location":"A1"}]"#);
}

#[tokio::test]
async fn an_adopted_file_stays_in_place_with_its_rows() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let sql = format!("{}; INSERT INTO items VALUES ('bolt', 10); PRAGMA user_version = 7", items::SCHEMA);
    Connection::open(&path).unwrap().execute_batch(&sql).unwrap();
    let machine = OnDisk::<Inventory>::open(dir.path()).unwrap();
    assert!(apply(&machine, &[SHIP]).await.unwrap_err().to_string().contains("adopt"));
    machine.set_cluster(9);
    machine.persist_last_applied(LogId::new(1, 1)).unwrap();
    assert_eq!(apply(&machine, &[SHIP]).await.unwrap(), [r#"{"quantity":7}"#]);
    drop(machine);

    let file = Connection::open(&path).unwrap();
    assert_eq!(items::get(&file, "bolt").unwrap().unwrap().quantity, 7);
    assert_eq!(file.pragma_query_value(None, "user_version", |row| row.get::<_, i32>(0)).unwrap(), 7);
}

#[tokio::test]
async fn removed_items_give_their_space_back() {
    let dir = tempfile::tempdir().unwrap();
    let machine = OnDisk::<Inventory>::open(dir.path()).unwrap();
    let sku = "x".repeat(2 << 20);
    let len = || dir.path().join("d-engine.gen-1").join(FILE).metadata().unwrap().len();
    apply(&machine, &[&RECEIVE.replace("bolt", &sku)]).await.unwrap();
    machine.reclaim_space(&|| false).unwrap();
    assert!(len() > 2 << 20);
    apply(&machine, &[&REMOVE.replace("bolt", &sku)]).await.unwrap();
    machine.reclaim_space(&|| false).unwrap();
    assert!(len() < 100_000, "{} bytes", len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_receives_the_rows_the_column_and_the_responses() {
    let cluster = Cluster::builder(3)
        .configure(|mut config| {
            config.snapshot.max_entries_behind = 0;
            config
        })
        .stores(|node, _| Ok(node.open_state_machine(OnDisk::<Inventory>::open)));
    let cluster = cluster.start().await.unwrap();
    for command in [RECEIVE, ADD_LOCATIONS, MOVE] {
        cluster.propose(command).await.unwrap();
    }
    cluster.wait_until_caught_up().await.unwrap();
    for id in cluster.ids() {
        cluster.snapshot(id).await.unwrap();
    }
    cluster.add().await.unwrap();
    assert_eq!(cluster.propose(RECEIVE).await.unwrap().response, r#"{"quantity":5}"#);
    assert_eq!(cluster.answers_agree(LIST).await.unwrap(), r#"[{"sku":"bolt","quantity":5,"location":"A1"}]"#);
    assert!(cluster.directory(4).join("state/d-engine.gen-2").join(FILE).exists());
}

/// Commits 20 new pages to one row, without a node.
fn rewrite(inventory: &Inventory, round: u32) {
    let value = vec![round as u8; 80_000];
    inventory.write(|transaction| <Inventory>::write_record(transaction, b"row", Some(&value))).unwrap();
}

#[test]
fn the_wal_stays_bounded_under_steady_writes_and_queries() {
    let dir = tempfile::tempdir().unwrap();
    let inventory = <Inventory>::create(dir.path(), &()).unwrap();
    let wal_len = || dir.path().join(format!("{FILE}-wal")).metadata().unwrap().len();
    let longest = std::thread::scope(|scope| {
        // About 1 GiB of pages.
        let writer = scope.spawn(|| (0..12_000).map(|round| (rewrite(&inventory, round), wal_len()).1).max().unwrap());
        while !writer.is_finished() {
            <Inventory>::view_record(&inventory.view().unwrap(), b"row").unwrap();
        }
        writer.join().unwrap()
    });
    println!("the longest WAL had {} MiB", longest >> 20);
    assert!(longest < 384 << 20, "{longest} bytes");
}

#[test]
fn an_old_view_stops_neither_writes_nor_flushes_and_the_wal_shrinks_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let inventory = <Inventory>::create(dir.path(), &()).unwrap();
    let wal_len = || dir.path().join(format!("{FILE}-wal")).metadata().unwrap().len();
    rewrite(&inventory, 7);
    let view = inventory.view().unwrap();
    let before = <Inventory>::view_record(&view, b"row").unwrap();
    (0..2_000).for_each(|round| rewrite(&inventory, round));
    inventory.flush().unwrap();
    let longest = wal_len();
    assert!(longest > 128 << 20, "{longest} bytes");
    assert_eq!(<Inventory>::view_record(&view, b"row").unwrap(), before);

    drop(view);
    let started = Instant::now();
    for round in (0..).take_while(|_| wal_len() >= longest) {
        assert!(started.elapsed() < Duration::from_secs(60), "the WAL was not restarted");
        rewrite(&inventory, round);
        std::thread::sleep(Duration::from_millis(20));
    }
}
