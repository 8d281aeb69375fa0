//! The directory of a typed application that runs on the leader.
//!
//! In that directory, orders 1 and 2 are in the snapshot, and orders 3 and 4 in the log. Order N costs N euros and has the idempotency
//! key `order N`. Orders 1 and 3 expire after N hours, and the others after 1,000. Only order 1 has been migrated.

use std::time::Duration;

use d_engine::app::Handle;
use d_engine::command::AppEdit;
use d_engine::key_value::Range;
use d_engine_data::binary::{d_engine, json};
use d_engine_data::orders::{HOUR, Orders, node_at, place};
use d_engine_data::{WITHIN, config, start, unpack};
use tokio::time::{sleep, timeout};

#[tokio::test(flavor = "multi_thread")]
async fn the_released_directory_opens_in_the_middle_of_its_migration() {
    let dir = unpack("d2a2840", "application");
    let node = start(node_at::<Orders<2, true>>(config(&dir.path().join("node")), Duration::ZERO)).await;
    // Each failed step of the migration changes the digest, so this compares the records.
    let records = node.range(Range::all()).await.unwrap().records;
    let lines = records
        .iter()
        .map(|record| format!("{} {} {}", record.version, record.key.escape_ascii(), record.value.escape_ascii()));
    let released = std::fs::read_to_string(dir.path().join("records.txt")).unwrap();
    assert_eq!(Vec::from_iter(lines), Vec::from_iter(released.lines()));
    let app = node.report().app.unwrap();
    assert_eq!((app.active_version, app.migrating_from, app.is_on_leader, app.parked_timers), (2, Some(1), true, 1));
    assert_eq!(node.count(Range::prefix("app/orders/euros/")).await.unwrap().count, 3);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_directory_finishes_its_migration_and_fires_its_timers() {
    let dir = unpack("d2a2840", "application");
    let node = start(node_at::<Orders<2>>(config(&dir.path().join("node")), 4 * HOUR)).await;
    let orders = Handle::<Orders<2>>::new(&node);
    let mut events = orders.subscribe(1).await.unwrap();
    let mut next = async || timeout(WITHIN, events.next()).await.unwrap().unwrap();
    for (number, event) in (1..).zip(["placed 1", "placed 2", "placed 3", "placed 4", "expired 1", "expired 3"]) {
        assert_eq!(next().await, (number, event.into()));
    }
    assert_eq!(orders.query(None).await.unwrap(), [(2, 200), (4, 400)]);
    node.app_edit("orders", AppEdit::RetryTimer { name: "audit".into() }).await.unwrap().unwrap();
    assert_eq!(next().await, (7, "audited".into()));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_idempotency_keys_last_for_a_day() {
    let dir = unpack("d2a2840", "application");
    let start_at = |hours: u32| start(node_at::<Orders<2>>(config(&dir.path().join("node")), hours * HOUR));
    let call = async |node: &d_engine::Node, key: &str| {
        Handle::<Orders<2>>::new(node).call_once(key, place(9, 9)).await.unwrap()
    };

    let node = start_at(23).await;
    for id in 1..=4 {
        assert_eq!(call(&node, &format!("order {id}")).await, Ok(id));
    }
    assert_eq!(call(&node, "refused").await, Err("only for timers".into()));
    node.shutdown().await.unwrap();
    drop(node);

    let node = start_at(25).await;
    let expiry = async {
        while call(&node, "order 1").await == Ok(1) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WITHIN, expiry).await.unwrap();
    assert_eq!(call(&node, "order 1").await, Ok(5));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_binary_reads_the_released_rows_idempotency_keys_and_parked_timer() {
    let dir = unpack("d2a2840", "application");
    let config = config(&dir.path().join("node")).listen("127.0.0.1:0");
    let node = start(node_at::<Orders<2>>(config, Duration::ZERO)).await;
    let address = node.listen_address().unwrap();
    let app = |line: &str| d_engine(dir.path(), &format!("app {line} --timeout 60 --endpoints {address}"));

    assert_eq!(json(&mut app("query 3")), serde_json::json!([[4, 400]]));
    assert_eq!(json(app(r#"call "Audit""#).args(["--once", "order 2"])), 2);
    assert_eq!(app(r#"call {"Expire":1}"#).output().unwrap().status.code(), Some(3));
    assert_eq!(json(&mut app("retry-timer --all"))["retried"], 1);
    node.shutdown().await.unwrap();
}
