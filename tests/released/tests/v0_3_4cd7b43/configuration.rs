//! The configuration keys that `v0_3` does not cover, set in a file, in the environment, by flags and in code.

use d_engine::NodeConfig;
use d_engine::config::{Engine, TlsMode};

/// Every new key with a value that is not its default. `http.listen` requires `node.listen`.
const KEYS: &[(&str, &str)] = &[
    ("node.listen", "127.0.0.1:9082"),
    ("limits.max_connections", "1000"),
    ("limits.max_connections_per_address", "500"),
    ("limits.max_streams_per_connection", "2000"),
    ("limits.max_watches", "3000"),
    ("limits.max_header_bytes", "32768"),
    ("limits.max_request_bytes", "33554432"),
    ("limits.max_partial_bytes", "134217728"),
    ("limits.max_unread_bytes", "16777216"),
    ("limits.receive_timeout_ms", "20000"),
    ("limits.max_requests_per_s", "100"),
    ("storage.engine", "sled"),
    ("storage.cache_bytes", "67108864"),
    ("tls.mode", "optional"),
    ("tls.cert", "node.pem"),
    ("tls.key", "node.key"),
    ("tls.ca", "nodes-ca.pem"),
    ("tls.client_ca", "clients-ca.pem"),
    ("http.listen", "127.0.0.1:9092"),
    ("etcd.listen", "127.0.0.1:2379"),
    ("etcd.advertise", "https://a:2379"),
    ("etcd.cert_file", "etcd.pem"),
    ("etcd.key_file", "etcd.key"),
    ("etcd.trusted_ca_file", "etcd-ca.pem"),
    ("etcd.client_cert_auth", "true"),
];

fn in_code() -> NodeConfig {
    let mut config = NodeConfig::default().listen("127.0.0.1:9082").engine(Engine::Sled);
    config.limits.max_connections = 1000;
    config.limits.max_connections_per_address = 500;
    config.limits.max_streams_per_connection = 2000;
    config.limits.max_watches = 3000;
    config.limits.max_header_bytes = 32 << 10;
    config.limits.max_request_bytes = 32 << 20;
    config.limits.max_partial_bytes = 128 << 20;
    config.limits.max_unread_bytes = 16 << 20;
    config.limits.receive_timeout_ms = 20_000;
    config.limits.max_requests_per_s = 100;
    config.storage.cache_bytes = 64 << 20;
    config.tls.mode = Some(TlsMode::Optional);
    config.tls.cert = Some("node.pem".into());
    config.tls.key = Some("node.key".into());
    config.tls.ca = Some("nodes-ca.pem".into());
    config.tls.client_ca = Some("clients-ca.pem".into());
    config.http.listen = Some("127.0.0.1:9092".into());
    config.etcd.listen = Some("127.0.0.1:2379".into());
    config.etcd.advertise = Some("https://a:2379".into());
    config.etcd.cert_file = Some("etcd.pem".into());
    config.etcd.key_file = Some("etcd.key".into());
    config.etcd.trusted_ca_file = Some("etcd-ca.pem".into());
    config.etcd.client_cert_auth = true;
    config
}

fn pairs(name: impl Fn(&str) -> String) -> Vec<(String, String)> {
    KEYS.iter().map(|(key, value)| (name(key), (*value).to_owned())).collect()
}

#[test]
fn every_source_sets_every_key() {
    let line = |(key, value): &(&str, &str)| match *value == "true" || value.parse::<u64>().is_ok() {
        true => format!("{key} = {value}\n"),
        false => format!("{key} = \"{value}\"\n"),
    };
    let variable = |key: &str| format!("D_ENGINE__{}", key.to_uppercase().replace('.', "__"));
    assert_eq!(NodeConfig::from_toml("node.toml", &KEYS.iter().map(line).collect::<String>()).unwrap(), in_code());
    assert_eq!(NodeConfig::load(None, pairs(variable), []).unwrap(), in_code());
    assert_eq!(NodeConfig::load(None, [], pairs(str::to_owned)).unwrap(), in_code());
}

#[test]
fn numbers_may_have_units() {
    let text = "[limits]\nmax_unread_bytes = \"16MiB\"\nreceive_timeout_ms = \"2s\"\n";
    let limits = NodeConfig::from_toml("node.toml", text).unwrap().limits;
    assert_eq!((limits.max_unread_bytes, limits.receive_timeout_ms), (16 << 20, 2000));
}
