//! The configuration keys that 0.3.0 lacks, set in a file, in the environment, by flags and in code.

use d_engine::NodeConfig;

/// Keys of 0.3.0 that the new ones require.
const REQUIRED: &str = r#"
node.listen = "127.0.0.1:9082"
tls.cert = "node.pem"
tls.key = "node.key"
tls.ca = "nodes-ca.pem"
etcd.listen = "127.0.0.1:2379"
etcd.cert_file = "etcd.pem"
etcd.key_file = "etcd.key"
etcd.trusted_ca_file = "etcd-ca.pem"
"#;

/// Every new key with a value that is not its default.
const NEW: &str = r#"
raft.leader_priority = 7
limits.max_txn_ops = 1000
limits.max_data_bytes = 2147483648
limits.max_history_bytes = 268435456
repair.automatic = true
repair.max_per_hour = 3
repair.check_interval_ms = 60000
repair.scrub_interval_ms = 120000
repair.scrub_bytes_per_s = 1048576
backup.url = "s3://bucket/prod"
backup.interval_s = 1
backup.base_interval_s = 3600
backup.keep_days = 30
backup.backlog_bytes = 67108864
backup.key_file = "backup.key"
backup.instance_credentials = true
tls.node_names = ["node1.example"]
tls.crl = "crl.pem"
etcd.client_crl_file = "etcd-crl.pem"
etcd.metrics_listen = "127.0.0.1:2381"
"#;

fn in_code() -> NodeConfig {
    let mut config = NodeConfig::from_toml("node.toml", REQUIRED).unwrap().leader_priority(7).automatic_repair(true);
    config.limits.max_txn_ops = 1000;
    config.limits.max_data_bytes = Some(2 << 30);
    config.limits.max_history_bytes = Some(256 << 20);
    config.repair.max_per_hour = 3;
    config.repair.check_interval_ms = 60_000;
    config.repair.scrub_interval_ms = 120_000;
    config.repair.scrub_bytes_per_s = 1 << 20;
    config.backup.url = Some("s3://bucket/prod".into());
    config.backup.interval_s = 1;
    config.backup.base_interval_s = 3600;
    config.backup.keep_days = 30;
    config.backup.backlog_bytes = 64 << 20;
    config.backup.key_file = Some("backup.key".into());
    config.backup.instance_credentials = true;
    config.tls.node_names = vec!["node1.example".into()];
    config.tls.crl = Some("crl.pem".into());
    config.etcd.client_crl_file = Some("etcd-crl.pem".into());
    config.etcd.metrics_listen = Some("127.0.0.1:2381".into());
    config
}

fn pairs(name: impl Fn(&str) -> String) -> Vec<(String, String)> {
    let lines = REQUIRED.lines().chain(NEW.lines()).filter_map(|line| line.split_once(" = "));
    lines.map(|(key, value)| (name(key), value.trim_matches(['"', '[', ']']).to_owned())).collect()
}

#[test]
fn every_source_sets_every_key() {
    let variable = |key: &str| format!("D_ENGINE__{}", key.to_uppercase().replace('.', "__"));
    assert_eq!(NodeConfig::from_toml("node.toml", &format!("{REQUIRED}{NEW}")).unwrap(), in_code());
    assert_eq!(NodeConfig::load(None, pairs(variable), []).unwrap(), in_code());
    assert_eq!(NodeConfig::load(None, [], pairs(str::to_owned)).unwrap(), in_code());
}
