//! The new HTTP routes, the JSON fields of the status pages, and the name, type and labels of each new metric.

use crate::observed::{assert_appear, metrics};
use crate::repaired::Repaired;
use crate::support::{Server, eventually, fields, free_addresses, request, stdout};

#[test]
fn every_route_is_served_and_keeps_its_json_fields() {
    let node = Repaired::start();
    assert_appear("routes_json.txt", include_str!("routes_json.txt"), |today| {
        // Each line has a port, a path, and the status that `GET` returns.
        for line in include_str!("routes.txt").lines() {
            let [port, path, expected] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("invalid line: {line}")
            };
            let address = match port {
                "etcd" => &node.etcd,
                "etcd-metrics" => &node.etcd_metrics,
                _ => &node.server.address,
            };
            let (status, body) = request(address, "GET", path, "").unwrap();
            assert_eq!(status.to_string(), expected, "{line}: {body}");
            if let (200, Ok(value)) = (status, serde_json::from_str(&body)) {
                fields(&format!("{port} {path} => "), &value, today);
            }
        }
    });
}

#[test]
fn every_metric_keeps_its_type_and_labels() {
    // Metrics of the process are read from /proc.
    let applies = |line: &&str| cfg!(target_os = "linux") || !line.contains("process_");
    let released = include_str!("metrics.txt").lines().filter(applies).collect::<Vec<_>>().join("\n");
    let node = Repaired::start();
    // Some metrics require a peer.
    let [peer] = free_addresses();
    let _peer = Server::start(node.dir.path(), 2, &peer, &format!("--join {} {}", node.server.address, node.tls));
    assert!(eventually(|| request(&peer, "GET", "/healthz", "").is_ok()));
    stdout(&mut node.client(&format!("member add 2 {peer} --learner")));
    request(&node.etcd, "POST", "/v3/kv/range", r#"{"key":"aw=="}"#).unwrap();
    assert_appear("metrics.txt", &released, |today| {
        metrics(&node.server.address, today);
        metrics(&node.etcd_metrics, today);
    });
}
