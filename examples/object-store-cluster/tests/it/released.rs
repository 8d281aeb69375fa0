//! A bucket that a released version wrote, with its node's directory. The bucket is a directory, which has the same objects as in S3.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use d_engine::key_value::Range;
use d_engine::{Backend as _, Node, NodeConfig};
use object_store_cluster::Bucket;

use crate::data::unpack;

const RELEASE: &str = "fee3edb/object-store.tar.zst";

fn url(root: &Path) -> String {
    url::Url::from_file_path(root.join("bucket")).unwrap().into()
}

async fn start(root: &Path) -> Node {
    let mut config = NodeConfig::for_dir(root.join("node")).backend_option("url", url(root));
    config.snapshot.checkpoints = true;
    let config = config.listen("127.0.0.1:0").request_timeout_ms(60_000);
    let node = Node::builder(config).backend::<Bucket>().start().await.unwrap();
    node.wait_ready(Duration::from_secs(60)).await.unwrap();
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bucket_of_fee3edb_opens_whole() {
    let unpacked = unpack(RELEASE);
    let root = unpacked.path();
    for _ in 0..2 {
        let node = start(root).await;
        // The bucket has the keys up to k30, and the log has the rest and the deletion of k01.
        let records = node.range(Range::all()).await.unwrap().records;
        let pairs: Vec<_> = records.into_iter().map(|record| [record.key, record.value]).collect();
        let expected: Vec<_> = (2..=40).map(|number| [format!("k{number:02}"), format!("v{number}")]).collect();
        assert_eq!(pairs, expected);
        assert_eq!(node.digest().await.unwrap().digest[..], fs::read(root.join("digest")).unwrap());
        assert_eq!(node.report().repairs, []);
        node.snapshot().await.unwrap();
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn store_prune_keeps_the_store_of_fee3edb_and_its_json_fields() {
    let unpacked = unpack(RELEASE);
    let root = unpacked.path();
    let name = fs::read_to_string(root.join("node/kv/PREFIX")).unwrap();
    let node = start(root).await;
    let output = Command::new(env!("CARGO_BIN_EXE_object-store-cluster"))
        .args(["store", "prune", "-o", "json", "--timeout", "60", "--endpoints", node.listen_address().unwrap()])
        .env("D_ENGINE__STORAGE__OPTIONS__URL", url(root))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let listed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let [store] = &listed["stores"].as_array().unwrap()[..] else { panic!("expected one store: {listed}") };
    assert_eq!(store["name"], name.trim());
    assert_eq!(store["state"], "needed");
    assert!(store["reason"].is_string());
    node.shutdown().await.unwrap();
}

#[test]
fn the_backend_keeps_the_options_of_fee3edb() {
    for name in ["url", "endpoint", "region", "access_key_id", "secret_access_key", "timeout_s"] {
        assert!(Bucket::OPTIONS.iter().any(|option| option.name == name), "{name}");
    }
}
