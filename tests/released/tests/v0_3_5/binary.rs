//! The binary's new environment variables and JSON fields.

use crate::observed::assert_appear;
use crate::support::{Server, d_engine, fields, free_addresses, request, stdout, wait_ready};

#[test]
fn store_prune_keeps_its_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    let help = stdout(&mut d_engine(dir.path(), "store prune --help"));
    for variable in include_str!("variables.txt").lines() {
        assert!(help.contains(&format!("[env: {variable}")), "`store prune` no longer reads {variable}");
    }
}

#[test]
fn a_node_keeps_its_json_fields() {
    let dir = tempfile::tempdir().unwrap();
    let [address] = free_addresses();
    let _server = Server::start(dir.path(), 1, &address, "--set repair.scrub_interval_ms=1000");
    wait_ready(&address);
    assert_appear("json.txt", include_str!("json.txt"), |today| {
        for path in ["/status.json", "/cluster.json"] {
            let body = request(&address, "GET", path, "").unwrap().1;
            fields(&format!("node {path} => "), &serde_json::from_str(&body).unwrap(), today);
        }
        for command in ["status", "doctor"] {
            // The exit code of `doctor` depends on the machine.
            let line = format!("{command} -o json --timeout 60 --endpoints {address}");
            let output = d_engine(dir.path(), &line).output().unwrap();
            fields(&format!("{command} => "), &serde_json::from_slice(&output.stdout).unwrap(), today);
        }
    });
}
