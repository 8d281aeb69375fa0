//! The configuration keys that 0.3.2 lacks, set in a file, in the environment, by flags and in code.

use d_engine::NodeConfig;
use d_engine::config::Compression;

/// Older keys that the new ones require.
const REQUIRED: &str = r#"
node.data_dir = "data"
node.listen = "127.0.0.1:9084"
cluster.seeds = ["127.0.0.1:9081","127.0.0.1:9082","127.0.0.1:9083"]
"#;

fn assert_every_source_sets(line: &str, in_code: impl FnOnce(&mut NodeConfig)) {
    let mut expected = NodeConfig::from_toml("node.toml", REQUIRED).unwrap();
    in_code(&mut expected);
    let file = format!("{REQUIRED}{line}");
    let settings = file.lines().filter_map(|line| line.split_once(" = "));
    let flags = settings.map(|(key, value)| (key.to_owned(), value.replace(['"', '[', ']'], "")));
    let variables =
        flags.clone().map(|(key, value)| (format!("D_ENGINE__{}", key.to_uppercase().replace('.', "__")), value));
    assert_eq!(NodeConfig::from_toml("node.toml", &file).unwrap(), expected);
    assert_eq!(NodeConfig::load(None, variables, []).unwrap(), expected);
    assert_eq!(NodeConfig::load(None, [], flags).unwrap(), expected);
}

#[test]
fn every_source_sets_every_key() {
    assert_every_source_sets("cluster.learner = true", |config| config.cluster.learner = true);
    assert_every_source_sets("cluster.new = true", |config| config.cluster.new = true);
    assert_every_source_sets("snapshot.checkpoints = true", |config| config.snapshot.checkpoints = true);
    assert_every_source_sets(r#"storage.log_compression = "lz4""#, |config| {
        config.storage.log_compression = Compression::Lz4;
    });
    assert_every_source_sets(r#"storage.options.url = "host=db1""#, |config| {
        *config = config.clone().backend_option("url", "host=db1");
    });
}
