//! The feature `redb` of d-engine, which this crate enables together with continuous backup.

use d_engine::{Backend as _, Node, NodeConfig};

use crate::data::start;

#[tokio::test(flavor = "multi_thread")]
async fn the_feature_provides_the_module_and_the_engine() {
    let dir = tempfile::tempdir().unwrap();
    let config = NodeConfig::from_toml("node.toml", r#"storage.engine = "redb""#).unwrap();
    start(Node::builder(config.data_dir(dir.path()))).await.shutdown().await.unwrap();
    assert_eq!(std::fs::read_to_string(dir.path().join("ENGINE")).unwrap().trim(), d_engine::redb::Redb::NAME);
}
