//! A follower in the smallest cluster notices that it has lost entries.

use bytes::Bytes;
use d_engine_raft::{Append, Body, Input, Message, Role};

use crate::common;
use crate::common::Cluster;

#[test]
fn a_follower_that_has_lost_what_it_acknowledged_says_so_and_stops() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let follower = 1 + leader % 3;
    cluster.event(leader, Input::Propose { id: 1, command: Bytes::from_static(b"x") });
    let status = cluster.nodes[&leader].status(cluster.now);
    let append = Append {
        session: 9,
        prev: status.last,
        commit: status.commit,
        matched: status.last.index + 5,
        receiver: common::incarnation(follower),
        round: 0,
        entries: Vec::new(),
    };
    let incarnation = status.identity.incarnation;
    let message = Message { term: status.term, incarnation, group: 0, body: Body::Append(append) };
    cluster.event(follower, Input::Message { from: leader, message });
    let status = cluster.nodes[&follower].status(cluster.now);
    assert_eq!(status.role, Role::Failed);
    assert!(status.failure.unwrap().contains("acknowledged entries up to"));
}
