//! A cluster that the release bootstrapped from seeds, running over streams that the program supplies.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};

use d_engine::Node;
use d_engine::cluster::LocalRouter;
use d_engine::network::{Dialer, Network, Remote, Stream, async_trait};
use d_engine_data::{config, start, unpack};
use futures_util::future::join_all;

use crate::support::assert_is_whole;

const SEEDS: [&str; 3] = ["a:1", "b:1", "c:1"];
/// Each member's host, and the ID that the release derived from its address.
const MEMBERS: [(&str, u64); 4] = [("a", 116_230), ("b", 550_783), ("c", 976_424), ("d", 664_461)];

/// Connects the members through in-memory pipes.
#[derive(Clone, Default)]
struct Pipes(Arc<OnceLock<BTreeMap<String, Network>>>);

#[async_trait]
impl Dialer for Pipes {
    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let (network, (near, far)) = (self.0.get().unwrap()[address].clone(), tokio::io::duplex(1 << 16));
        tokio::spawn(async move { network.serve(far, Remote::node()).await });
        Ok(Box::new(near))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_cluster_keeps_its_ids_and_its_state() {
    let (dir, pipes) = (unpack("d2a2840", "derived-ids"), Pipes::default());
    let networks =
        pipes.0.get_or_init(|| MEMBERS.map(|(host, _)| (format!("{host}:1"), Network::new(pipes.clone()))).into());
    for _ in 0..2 {
        let starts = MEMBERS.map(|(host, _)| {
            let address = format!("{host}:1");
            let mut config = config(&dir.path().join(host)).advertise(&address).seeds(SEEDS);
            config.node.identity_file = Some(dir.path().join(format!("{host}.identity")));
            start(Node::builder(config).network(&networks[&address]))
        });
        let nodes = join_all(starts).await;
        for (node, (_, id)) in nodes.iter().zip(MEMBERS) {
            assert_is_whole(node, dir.path()).await;
            assert_eq!((node.id(), node.status().members.len()), (id, MEMBERS.len()));
        }
        join_all(nodes.iter().map(Node::shutdown)).await.into_iter().for_each(Result::unwrap);
    }
}

/// Seeds of different versions can bootstrap together only if they agree on each other's IDs.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_derives_the_same_id_as_the_release() {
    let (dir, (host, id)) = (tempfile::tempdir().unwrap(), MEMBERS[3]);
    let config = config(dir.path()).advertise(format!("{host}:1")).seeds(SEEDS);
    let node = Node::builder(config).in_process(&LocalRouter::new()).start().await.unwrap();
    assert_eq!(node.id(), id);
    node.shutdown().await.unwrap();
}
