//! The binary's new JSON fields and metrics.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::data::{config, earlier, start, unpack};
use crate::observed::{assert_appear, metrics};
use crate::orders::{Orders, node_at};
use crate::support::{Server, d_engine, free_addresses, optional_tls, stdout, wait_ready};

fn json(dir: &Path, arguments: &str) -> Value {
    serde_json::from_str(&stdout(d_engine(dir, arguments).args(["-o", "json"]))).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn retrying_all_timers_reports_their_number() {
    let dir = earlier::unpack("application");
    let config = config(&dir.path().join("node")).listen("127.0.0.1:0");
    let node = start(node_at::<Orders<2>>(config, Duration::ZERO)).await;
    let command = format!("app retry-timer --all --timeout 60 --endpoints {}", node.listen_address().unwrap());
    assert_eq!(json(dir.path(), &command)["retried"], 1);
    node.shutdown().await.unwrap();
}

#[test]
fn recover_reports_that_a_local_store_needed_no_archive() {
    let dir = unpack("backup");
    assert_eq!(json(dir.path(), "recover --force-new-cluster restored --yes").get("archive"), Some(&Value::Null));
}

#[test]
fn every_metric_keeps_its_type_and_labels() {
    let dir = tempfile::tempdir().unwrap();
    let [address] = free_addresses();
    let _server = Server::start(dir.path(), 1, &address, optional_tls(dir.path()));
    wait_ready(&address);
    assert_appear("metrics.txt", include_str!("metrics.txt"), |today| metrics(&address, today));
}
