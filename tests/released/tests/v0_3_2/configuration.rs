//! The configuration keys that 0.3.1 lacks, set in a file, in the environment, by flags and in code.

use d_engine::NodeConfig;

/// Older keys that the new ones require.
const REQUIRED: &str = r#"
node.data_dir = "data"
node.listen = "127.0.0.1:9082"
"#;

/// Every new key with a value that is not its default.
const NEW: &str = r#"
node.identity_file = "identity"
cluster.id = "6f1c2a9e1a2b3c4d5e6f708192a3b4c5"
cluster.seeds = ["127.0.0.1:9081","127.0.0.1:9082","127.0.0.1:9083"]
limits.app_command_timeout_ms = 500
"#;

fn in_code() -> NodeConfig {
    let seeds = ["127.0.0.1:9081", "127.0.0.1:9082", "127.0.0.1:9083"];
    let mut config = NodeConfig::from_toml("node.toml", REQUIRED).unwrap().seeds(seeds);
    config.node.identity_file = Some("identity".into());
    config.cluster.id = Some("6f1c2a9e1a2b3c4d5e6f708192a3b4c5".into());
    config.limits.app_command_timeout_ms = 500;
    config
}

fn pairs(name: impl Fn(&str) -> String) -> Vec<(String, String)> {
    let lines = REQUIRED.lines().chain(NEW.lines()).filter_map(|line| line.split_once(" = "));
    lines.map(|(key, value)| (name(key), value.replace(['"', '[', ']'], ""))).collect()
}

#[test]
fn every_source_sets_every_key() {
    let variable = |key: &str| format!("D_ENGINE__{}", key.to_uppercase().replace('.', "__"));
    assert_eq!(NodeConfig::from_toml("node.toml", &format!("{REQUIRED}{NEW}")).unwrap(), in_code());
    assert_eq!(NodeConfig::load(None, pairs(variable), []).unwrap(), in_code());
    assert_eq!(NodeConfig::load(None, [], pairs(str::to_owned)).unwrap(), in_code());
}
