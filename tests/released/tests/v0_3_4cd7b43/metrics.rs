//! The name, type and labels of every metric, on the node's port and on the etcd port.

use crate::support::{
    Lines, Server, assert_still_there, d_engine, eventually, free_addresses, missing, optional_tls, request, wait_ready,
};

/// Adds `NAME TYPE` for each metric, and `NAME{LABEL}` for each of its labels.
fn read(text: &str, found: &mut Lines) {
    let mut name = "";
    for line in text.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            name = declared.split(' ').next().unwrap();
            found.insert(declared.to_owned());
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = labels.split(',').filter_map(|pair| pair.split_once('='));
            found.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
}

#[test]
fn every_metric_keeps_its_type_and_labels() {
    // Metrics of the process are read from /proc.
    let applies = |line: &&str| cfg!(target_os = "linux") || !line.contains("process_");
    let released = include_str!("metrics.txt").lines().filter(applies).collect::<Vec<_>>().join("\n");

    // Some metrics require a peer or a certificate.
    let dir = tempfile::tempdir().unwrap();
    let tls = optional_tls(dir.path());
    let addresses = free_addresses();
    let [one, two, etcd_one, etcd_two] = &addresses;
    let flags = |etcd| format!("--peers 1={one},2={two} --etcd-listen {etcd} {tls}");
    let _servers =
        [Server::start(dir.path(), 1, one, &flags(etcd_one)), Server::start(dir.path(), 2, two, &flags(etcd_two))];
    addresses.iter().for_each(|address| wait_ready(address));

    let mut today = Lines::new();
    eventually(|| {
        // These requests only feed the counters, so they may fail during an election.
        d_engine(dir.path(), &format!("put k v --endpoints {one},{two}")).output().unwrap();
        request(etcd_one, "POST", "/v3/kv/range", r#"{"key":"aw=="}"#).unwrap();
        addresses.iter().for_each(|address| read(&request(address, "GET", "/metrics", "").unwrap().1, &mut today));
        missing(&released, &today).is_empty()
    });
    assert_still_there("metrics.txt", &released, &today);
}
