//! Warnings about etcd's environment variables, which remain when d-engine replaces etcd in a unit file or manifest.

/// etcd's variables without the `ETCD_` prefix, and the keys that replace them.
const REPLACEMENTS: &[(&str, &str)] = &[
    ("ADVERTISE_CLIENT_URLS", "etcd.advertise"),
    ("CERT_FILE", "etcd.cert_file"),
    ("CLIENT_CERT_AUTH", "etcd.client_cert_auth"),
    ("CLIENT_CRL_FILE", "etcd.client_crl_file"),
    ("DATA_DIR", "node.data_dir"),
    ("ELECTION_TIMEOUT", "raft.election_timeout_min_ms"),
    ("HEARTBEAT_INTERVAL", "raft.heartbeat_interval_ms"),
    ("INITIAL_ADVERTISE_PEER_URLS", "node.advertise"),
    ("INITIAL_CLUSTER", "cluster.peers"),
    ("KEY_FILE", "etcd.key_file"),
    ("LISTEN_CLIENT_URLS", "etcd.listen"),
    ("LISTEN_METRICS_URLS", "etcd.metrics_listen"),
    ("LISTEN_PEER_URLS", "node.listen"),
    ("MAX_REQUEST_BYTES", "limits.max_value_bytes"),
    ("MAX_TXN_OPS", "limits.max_txn_ops"),
    ("NAME", "node.id"),
    ("PEER_CERT_ALLOWED_HOSTNAME", "tls.node_names"),
    ("PEER_CERT_FILE", "tls.cert"),
    ("PEER_CRL_FILE", "tls.crl"),
    ("PEER_KEY_FILE", "tls.key"),
    ("PEER_TRUSTED_CA_FILE", "tls.ca"),
    ("QUOTA_BACKEND_BYTES", "limits.max_data_bytes"),
    ("TRUSTED_CA_FILE", "etcd.trusted_ca_file"),
];

/// Returns one warning for each of etcd's variables among `names`. Values are never shown, because some are passwords.
pub(super) fn warnings(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<_> = names.filter(|name| name.starts_with("ETCD_") && !is_service_link(name)).collect();
    names.sort();
    let warning = |name: &String| {
        let replacement = REPLACEMENTS.iter().find(|(etcds, _)| name.strip_prefix("ETCD_") == Some(*etcds));
        let advice = match replacement.and_then(|(_, key)| d_engine::config::key(key)) {
            Some(key) => format!("use {} to set {}", key.variable(), key.name()),
            None => "d-engine does not read etcd's settings; run `d-engine config` to list its own".to_owned(),
        };
        format!("WARNING: the environment variable {name} has no effect; {advice}")
    };
    names.iter().map(warning).collect()
}

/// Whether Kubernetes sets this variable in every pod, for a Service whose name starts with `etcd`.
fn is_service_link(name: &str) -> bool {
    name.ends_with("_SERVICE_HOST") || name.split('_').any(|word| word == "PORT")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcds_variables_are_reported_with_their_replacements() {
        let links = ["ETCD_SERVICE_HOST", "ETCD_CLIENT_SERVICE_PORT", "ETCD_PORT_2379_TCP_ADDR"];
        let names = ["ETCD_SNAPSHOT_COUNT", "ETCD_CERT_FILE", "ETCDCTL_API", "PATH"].into_iter().chain(links);
        let said = warnings(names.map(str::to_owned));
        assert_eq!(said.len(), 2, "{said:?}");
        assert!(said[0].contains("ETCD_CERT_FILE has no effect; use D_ENGINE__ETCD__CERT_FILE to set"), "{said:?}");
        assert!(said[1].contains("ETCD_SNAPSHOT_COUNT has no effect; d-engine does not read"), "{said:?}");
        REPLACEMENTS.iter().for_each(|(_, key)| assert!(d_engine::config::key(key).is_some(), "{key}"));
    }
}
