//! The HTTP routes of the node's port, of the `http.listen` port and of the etcd port.

use crate::support::{Lines, Server, assert_still_there, fields, free_addresses, request, wait_ready};

/// Each line has a port, a path, and the status that `GET` returns. The etcd gateway only accepts `POST`, so its routes
/// return 405, whereas an unknown path returns 404.
const ROUTES: &str = include_str!("routes.txt");

#[test]
fn every_route_is_served_and_keeps_its_json_fields() {
    let dir = tempfile::tempdir().unwrap();
    let [node, http, etcd] = free_addresses();
    let _server = Server::start(dir.path(), 1, &node, &format!("--etcd-listen {etcd} --set http.listen={http}"));
    for address in [&node, &http, &etcd] {
        wait_ready(address);
    }
    let mut today = Lines::new();
    for line in ROUTES.lines() {
        let [port, path, expected] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("invalid line: {line}") };
        let addresses = if port == "etcd" { vec![&etcd] } else { vec![&node, &http] };
        for address in addresses {
            let (status, body) = request(address, "GET", path, "").unwrap();
            assert_eq!(status.to_string(), expected, "{line}: {body}");
            if let (200, Ok(value)) = (status, serde_json::from_str(&body)) {
                fields(&format!("{port} {path} => "), &value, &mut today);
            }
        }
    }
    assert_still_there("routes_json.txt", include_str!("routes_json.txt"), &today);
}
