//! The configuration keys, set in a file, in the environment and by flags.

use d_engine::NodeConfig;

/// Valid files, separated by empty lines because some keys exclude others. No value is its key's default.
const FILES: &str = include_str!("configuration.txt");

#[test]
fn every_source_sets_every_key() {
    for file in FILES.split("\n\n") {
        let expected = NodeConfig::from_toml("node.toml", file).unwrap();
        let settings = file.lines().map(|line| line.split_once(" = ").unwrap());
        let flags = settings.map(|(key, value)| (key.to_owned(), value.replace(['"', '[', ']'], "")));
        let variables =
            flags.clone().map(|(key, value)| (format!("D_ENGINE__{}", key.to_uppercase().replace('.', "__")), value));
        assert_eq!(NodeConfig::load(None, variables, []).unwrap(), expected);
        assert_eq!(NodeConfig::load(None, [], flags).unwrap(), expected);

        for line in file.lines() {
            let without = NodeConfig::from_toml("node.toml", &file.replace(line, ""));
            assert!(!without.is_ok_and(|config| config == expected), "`{line}` has no effect");
        }
        let serialized = serde_json::to_string(&expected).unwrap();
        assert_eq!(serde_json::from_str::<NodeConfig>(&serialized).unwrap(), expected);
    }
}
