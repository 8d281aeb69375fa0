//! Three nodes that replicate through a streaming call on the application's own tonic server. d-engine opens no port.
#![allow(clippy::print_stdout, reason = "an example says what it does")]

mod tunnel;

use std::time::Duration;

use d_engine::network::{Dialer as _, Network};
use d_engine::{Node, NodeConfig};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Server, server::TcpIncoming};

use tunnel::{TunnelClient, TunnelServer};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let secret = AsciiMetadataValue::from(getrandom::u64().map_err(|error| error.to_string())?);
    let (dir, mut seeds, mut networks, mut nodes) = (tempfile::tempdir()?, Vec::new(), Vec::new(), Vec::new());
    for _ in 0..3 {
        let port = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
        let network = Network::new(TunnelClient(secret.clone()));
        seeds.push(port.local_addr()?.to_string());
        networks.push(network.clone());
        // Add your own services here.
        tokio::spawn(
            Server::builder().add_service(TunnelServer { network, secret: secret.clone() }).serve_with_incoming(port),
        );
    }
    println!("the first start listens for an existing cluster, which takes a moment");
    for (address, network) in seeds.iter().zip(&networks) {
        let config = NodeConfig::for_dir(dir.path().join(address.replace(':', "-"))).advertise(address).seeds(&seeds);
        nodes.push(Node::builder(config).network(network).start().await?);
    }
    nodes[0].wait_ready(Duration::from_secs(30)).await?;
    nodes[0].put("colour", "blue").await?;
    for node in &nodes {
        assert_eq!(node.get("colour").await?.value.as_deref(), Some(&b"blue"[..]));
    }
    assert!(TunnelClient("a guess".parse()?).dial(&seeds[0]).await.is_err());
    println!("three nodes have replicated a write through gRPC streams, and refused a stranger");
    for node in &nodes {
        node.shutdown().await?;
    }
    Ok(())
}
