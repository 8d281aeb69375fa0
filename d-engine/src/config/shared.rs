//! The settings that should be the same on all members, because the leader's value applies to the whole cluster.

use super::NodeConfig;
use super::key::key;

/// Limits that follow each node's memory differ on purpose, and the smallest quota applies whichever node leads.
const SHARED: [&str; 15] = [
    "raft.election_timeout_min_ms",
    "raft.heartbeat_interval_ms",
    "raft.clock_drift_ppm",
    "raft.lease_reads",
    "limits.max_value_bytes",
    "limits.max_command_bytes",
    "limits.max_txn_ops",
    "limits.max_history_bytes",
    "limits.app_command_timeout_ms",
    "snapshot.max_entries_behind",
    "snapshot.transfer_bytes_per_s",
    "repair.check_interval_ms",
    "backup.interval_s",
    "backup.base_interval_s",
    "backup.keep_days",
];

impl NodeConfig {
    /// The keys and values that the node reports for comparison. Any client may read them, so they include no path or URL.
    pub(crate) fn shared_settings(&self) -> Vec<(String, String)> {
        let keys = SHARED.into_iter().filter_map(key);
        let keys = keys.filter(|key| key.section() != "backup" || self.backup.url.is_some());
        let mut settings: Vec<_> = keys.map(|key| (key.name.to_owned(), key.shown(self))).collect();
        if self.backup.url.is_some() {
            let key_file = if self.backup.key_file.is_some() { "set" } else { "(none)" };
            settings.push(("backup.key_file".to_owned(), key_file.to_owned()));
        }
        // It should be unset on all members. Reporting `false` too would make it look like a value to agree on.
        settings.extend(self.cluster.new.then(|| ("cluster.new".to_owned(), "true".to_owned())));
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shared_key_exists_and_no_path_is_reported() {
        let mut config = NodeConfig::default();
        (config.backup.url, config.backup.key_file) = (Some("s3://secret/a".into()), Some("/secret".into()));
        let settings = config.shared_settings();
        assert_eq!(settings.len(), SHARED.len() + 1);
        assert!(!format!("{settings:?}").contains("secret"));
    }
}
