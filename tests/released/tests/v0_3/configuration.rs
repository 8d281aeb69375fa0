//! Every key of the configuration, from every place that may set it.
#![allow(clippy::unwrap_used, reason = "a test")]

use d_engine::{Compression, NodeConfig, Origin};

/// Every key with a value that is not its default.
const KEYS: &[(&str, &str)] = &[
    ("node.id", "2"),
    ("node.data_dir", "elsewhere"),
    ("node.listen", "127.0.0.1:9082"),
    ("node.advertise", "b:9082"),
    ("cluster.peers", "1=a:9081,2=b:9082"),
    ("cluster.allow_unsafe_voters", "true"),
    ("raft.election_timeout_min_ms", "600"),
    ("raft.election_timeout_max_ms", "1300"),
    ("raft.heartbeat_interval_ms", "90"),
    ("raft.clock_drift_ppm", "400"),
    ("raft.lease_reads", "true"),
    ("raft.max_inflight_messages", "32"),
    ("raft.max_inflight_bytes", "8388608"),
    ("raft.max_message_bytes", "524288"),
    ("raft.max_unapplied_bytes", "33554432"),
    ("limits.max_value_bytes", "65536"),
    ("limits.max_inflight_proposals", "1024"),
    ("limits.max_inflight_bytes", "134217728"),
    ("limits.max_waiting_messages", "8192"),
    ("limits.request_timeout_ms", "4000"),
    ("storage.tail_bytes", "8388608"),
    ("storage.read_chunk_bytes", "524288"),
    ("storage.segment_bytes_max", "33554432"),
    ("snapshot.entries", "500000"),
    ("snapshot.bytes", "134217728"),
    ("snapshot.interval_s", "60"),
    ("snapshot.kept", "3"),
    ("snapshot.max_entries_behind", "1000"),
    ("snapshot.transfer_bytes_per_s", "16777216"),
    ("snapshot.compression", "lz4"),
];

fn pairs(name: impl Fn(&str) -> String) -> Vec<(String, String)> {
    KEYS.iter().map(|(key, value)| (name(key), (*value).to_owned())).collect()
}

fn variable(key: &str) -> String {
    format!("D_ENGINE__{}", key.to_uppercase().replace('.', "__"))
}

#[test]
fn a_file_the_environment_and_flags_set_every_key() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    let is_plain = |value: &str| value == "true" || value.bytes().all(|byte| byte.is_ascii_digit());
    let line = |(key, value): &(&str, &str)| match is_plain(value) {
        true => format!("{key} = {value}\n"),
        false => format!("{key} = \"{value}\"\n"),
    };
    std::fs::write(&path, KEYS.iter().map(line).collect::<String>()).unwrap();

    let (from_file, explained) = NodeConfig::load_explained(Some(&path), [], []).unwrap();
    for (line, (key, value)) in (1..).zip(KEYS) {
        let found = explained.iter().find(|found| found.key == *key).unwrap();
        assert_eq!((found.value.as_str(), &found.origin), (*value, &Origin::File(line)), "{key}");
    }
    let (from_environment, explained) = NodeConfig::load_explained(None, pairs(variable), []).unwrap();
    let node = explained.iter().find(|found| found.key == "node.id").unwrap();
    assert_eq!(node.origin, Origin::Environment("D_ENGINE__NODE__ID".into()));
    let from_flags = NodeConfig::load(None, [], pairs(str::to_owned)).unwrap();
    assert_eq!((&from_environment, &from_flags), (&from_file, &from_file));
    assert_ne!(from_file, NodeConfig::default());

    let joining = NodeConfig::load(None, [(variable("cluster.join"), "a:9081".to_owned())], []).unwrap();
    assert_eq!(joining.cluster.join.as_deref(), Some("a:9081"));
}

#[test]
fn code_sets_the_same_by_methods_and_fields() {
    let mut made = NodeConfig::new(2, "elsewhere")
        .listen("127.0.0.1:9082")
        .advertise("b:9082")
        .peers([(1, "a:9081"), (2, "b:9082")])
        .allow_unsafe_voters(true)
        .election_timeout_ms(600, 1300)
        .heartbeat_interval_ms(90)
        .lease_reads(true)
        .request_timeout_ms(4000);
    made.raft.clock_drift_ppm = 400;
    made.raft.max_inflight_messages = 32;
    made.raft.max_inflight_bytes = 8 << 20;
    made.raft.max_message_bytes = 512 << 10;
    made.raft.max_unapplied_bytes = 32 << 20;
    made.limits.max_value_bytes = 64 << 10;
    made.limits.max_inflight_proposals = 1024;
    made.limits.max_inflight_bytes = 128 << 20;
    made.limits.max_waiting_messages = 8192;
    made.storage.tail_bytes = 8 << 20;
    made.storage.read_chunk_bytes = 512 << 10;
    made.storage.segment_bytes_max = 32 << 20;
    made.snapshot.entries = 500_000;
    made.snapshot.bytes = 128 << 20;
    made.snapshot.interval_s = 60;
    made.snapshot.kept = 3;
    made.snapshot.max_entries_behind = 1000;
    made.snapshot.transfer_bytes_per_s = 16 << 20;
    made.snapshot.compression = Compression::Lz4;
    assert_eq!(made, NodeConfig::load(None, [], pairs(str::to_owned)).unwrap());
    assert_eq!(made.clone().join("c:9083").cluster.join.as_deref(), Some("c:9083"));

    let text = serde_json::to_string(&made).unwrap();
    assert_eq!(serde_json::from_str::<NodeConfig>(&text).unwrap(), made);
}

#[test]
fn errors_name_the_place_of_every_mistake() {
    let errors = NodeConfig::from_toml("node.toml", "[node]\nid = \"one\"\n[nod]\nid = 1\n").unwrap_err().to_string();
    assert!(errors.contains("node.toml:2:1") && errors.contains("did you mean node.id?"), "{errors}");
}
