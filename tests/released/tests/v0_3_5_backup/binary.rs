//! The new JSON fields of `backup verify`, and of the status of a node that uploads.

use crate::data::unpack;
use crate::observed::{assert_appear, json_fields};
use crate::support::{Lines, Server, d_engine, fields, free_addresses, request, wait_ready};

#[test]
fn verify_reports_that_it_has_compared_every_base() {
    let dir = unpack("backup");
    let line = format!("backup verify file://{}/bucket --key-file backup.key", dir.path().display());
    let verified = json_fields("verify", &mut d_engine(dir.path(), &line), &mut Lines::new());
    assert_eq!(verified["ok"], true);
    assert_eq!(verified["unchecked"], serde_json::json!([]));
}

#[test]
fn a_node_reports_its_backup() {
    let dir = tempfile::tempdir().unwrap();
    let [address] = free_addresses();
    let flags = format!("--set backup.url=file://{}/bucket --set backup.interval_s=1", dir.path().display());
    let _server = Server::start(dir.path(), 1, &address, &flags);
    wait_ready(&address);
    assert_appear("json.txt", include_str!("json.txt"), |today| {
        json_fields("status", &mut d_engine(dir.path(), &format!("status --timeout 60 --endpoints {address}")), today);
        for path in ["/status.json", "/cluster.json"] {
            let body = request(&address, "GET", path, "").unwrap().1;
            fields(&format!("node {path} => "), &serde_json::from_str(&body).unwrap(), today);
        }
    });
}
