//! Unpacks the data of this release, and compares a node with what the release reported.

use std::fs::{self, File};
use std::path::Path;

use d_engine::key_value::Range;
use d_engine::{Node, NodeBuilder, NodeConfig};
use tempfile::TempDir;

use crate::support::WITHIN;

pub(crate) fn unpack(name: &str) -> TempDir {
    let unpacked = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../data/releases/d2a2840/{name}.tar.zst"));
    let decoder = ruzstd::decoding::StreamingDecoder::new(File::open(packed).unwrap()).unwrap();
    tar::Archive::new(decoder).unpack(unpacked.path()).unwrap();
    unpacked
}

pub(crate) fn config(dir: &Path) -> NodeConfig {
    NodeConfig::for_dir(dir).request_timeout_ms(60_000)
}

pub(crate) async fn start(builder: NodeBuilder) -> Node {
    let node = builder.start().await.unwrap();
    node.wait_ready(WITHIN).await.unwrap();
    node
}

/// Checks that the node has the state in `dir/digest`, and needed no repair to reach it.
pub(crate) async fn assert_is_whole(node: &Node, dir: &Path) {
    // After a linearizable read, the node has applied every committed entry.
    node.get("any").await.unwrap();
    let released = fs::read(dir.join("digest")).unwrap();
    assert_eq!(node.digest().await.unwrap().digest[..], released);
    assert_eq!(node.report().repairs, []);
}

/// Checks that the node has exactly the keys and values in the output of `d-engine export`.
pub(crate) async fn assert_has_export(node: &Node, export: &Path) {
    let pair = |line: &str| {
        let json: serde_json::Value = serde_json::from_str(line).unwrap();
        ["key", "value"].map(|field| bytes::Bytes::from(json[field].as_str().unwrap().to_owned()))
    };
    let expected: Vec<_> = fs::read_to_string(export).unwrap().lines().map(pair).collect();
    let records = node.range(Range::all()).await.unwrap().records;
    assert_eq!(records.into_iter().map(|record| [record.key, record.value]).collect::<Vec<_>>(), expected);
}
