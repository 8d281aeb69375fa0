//! The name, type and labels of every metric, on the node's port and on the etcd port.

use d_engine_data::binary::stdout;
use d_engine_data::eventually;

use crate::list::{Lines, assert_appear};
use crate::support::{Equipped, OPTIONAL_TLS, Server, client, free_addresses, request, uploading};

#[test]
fn every_metric_keeps_its_type_and_labels() {
    let node = Equipped::start();
    let address = node.port("node");
    // Some metrics require a peer, a write or an etcd request.
    let [peer] = free_addresses();
    let _peer = Server::start(node.dir.path(), 2, &peer, &format!("--join {address} {OPTIONAL_TLS}"));
    assert!(eventually(|| request(&peer, "GET", "/healthz", "").is_ok()));
    stdout(&mut client(node.dir.path(), address, &format!("member add 2 {peer} --learner")));
    stdout(&mut client(node.dir.path(), address, "put k w"));
    request(node.port("etcd"), "POST", "/v3/kv/range", r#"{"key":"aw=="}"#).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let uploader = cfg!(feature = "backup").then(|| uploading(dir.path()));
    assert_appear(include_str!("metrics.txt"), Lines::new(), |today| {
        ["node", "etcd", "etcd-metrics"].into_iter().for_each(|port| metrics(node.port(port), today));
        uploader.iter().for_each(|server| metrics(&server.address, today));
    });
}

/// Adds `NAME TYPE` for each metric at `address`, and `NAME{LABEL}` for each of its labels.
fn metrics(address: &str, found: &mut Lines) {
    let (text, mut name) = (request(address, "GET", "/metrics", "").unwrap().1, "");
    for line in text.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            name = declared.split(' ').next().unwrap();
            found.insert(declared.to_owned());
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = labels.split("\",").filter_map(|pair| pair.split_once('='));
            found.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
}
