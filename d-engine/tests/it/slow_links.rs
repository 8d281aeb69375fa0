//! Clusters whose links are so slow that one message takes longer than an election timeout.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{OverTcp, WITHIN, builder, shut_down, until};

/// Forwards connections to `target`, at up to 80 kB/s in that direction.
async fn relay(listener: TcpListener, target: String) {
    let mut connections = JoinSet::new();
    while let Ok((near, _)) = listener.accept().await {
        let Ok(far) = TcpStream::connect(&target).await else { continue };
        let ((mut from_near, mut to_near), (mut from_far, mut to_far)) = (near.into_split(), far.into_split());
        connections.spawn(async move { drop(copy(&mut from_far, &mut to_near).await) });
        connections.spawn(async move {
            let mut bytes = vec![0; 8_000];
            while let Ok(len @ 1..) = from_near.read(&mut bytes).await
                && to_far.write_all(&bytes[..len]).await.is_ok()
            {
                sleep(Duration::from_secs(len as u64) / 80_000).await;
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_entry_on_a_slow_link_does_not_depose_the_leader() {
    let (tcp, mut relays, mut peers, mut nodes) = (OverTcp::new(2), JoinSet::new(), Vec::new(), Vec::new());
    for id in [1, 2] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        peers.push((id, listener.local_addr().unwrap().to_string()));
        relays.spawn(relay(listener, tcp.address(id).to_owned()));
    }
    for (id, address) in peers.clone() {
        let config = tcp.config(id).advertise(address).peers(peers.clone()).request_timeout_ms(120_000);
        nodes.push(builder(config).start().await.unwrap());
    }
    for node in &nodes {
        node.wait_ready(WITHIN).await.unwrap();
    }
    until("there is a leader", || nodes.iter().any(|node| node.is_leader())).await;
    let leader = nodes.iter().find(|node| node.is_leader()).unwrap();
    let term = leader.status().term;

    // This takes at least 5 s, which is twice the longest election timeout.
    leader.put("large", vec![7; 400_000]).await.unwrap();
    assert!(nodes.iter().all(|node| (node.status().term, node.status().leader) == (term, Some(leader.id()))));
    shut_down(nodes).await;
}
