//! The HTTP routes of every port.

use crate::list::assert_still_there;
use crate::support::{Equipped, request};

/// Each line has a port, a path, and the status that `GET` returns. The etcd gateway only accepts `POST`, so its routes
/// return 405, whereas an unknown path returns 404.
const ROUTES: &str = include_str!("routes.txt");

#[test]
fn every_route_is_served() {
    let node = Equipped::start();
    let served = |(port, path, _)| {
        let (status, _) = request(node.port(port), "GET", path, "").unwrap();
        format!("{port} {path} {status}")
    };
    assert_still_there(ROUTES, &routes().map(served).collect());
}

/// The port, path and status of each route.
pub(crate) fn routes() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    ROUTES.lines().map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [port, path, status] => (port, path, status),
        _ => panic!("invalid line: {line}"),
    })
}
