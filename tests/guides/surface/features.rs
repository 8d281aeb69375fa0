//! The Cargo features of every package, and which of them are enabled by default.

use std::path::Path;

use crate::list::{Lines, assert_still_there};

const RELEASED: &str = include_str!("features.txt");

#[test]
fn every_feature_is_still_there() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let mut today = Lines::new();
    for package in RELEASED.lines().filter_map(|line| line.split(' ').next()) {
        let manifest: toml::Table =
            std::fs::read_to_string(root.join(package).join("Cargo.toml")).unwrap().parse().unwrap();
        let features = manifest["features"].as_table().unwrap();
        today.extend(features.keys().map(|feature| format!("{package} {feature}")));
        let defaults = features.get("default").and_then(toml::Value::as_array).into_iter().flatten();
        today.extend(defaults.map(|feature| format!("{package} default = {}", feature.as_str().unwrap())));
    }
    assert_still_there(RELEASED, &today);
}

#[cfg(feature = "backup")]
#[tokio::test(flavor = "multi_thread")]
async fn the_feature_redb_provides_the_module_and_the_engine() {
    use d_engine::storage::Backend as _;
    use d_engine::{Node, NodeConfig};

    let dir = tempfile::tempdir().unwrap();
    let config = NodeConfig::from_toml("node.toml", r#"storage.engine = "redb""#).unwrap();
    d_engine_data::start(Node::builder(config.data_dir(dir.path()))).await.shutdown().await.unwrap();
    assert_eq!(std::fs::read_to_string(dir.path().join("ENGINE")).unwrap().trim(), d_engine::redb::Redb::NAME);
}
