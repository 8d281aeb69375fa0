//! Write throughput over TCP streams that an application supplies, compared with the built-in transport.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use cluster_bench::{Api, Cluster, Work};
use d_engine::NodeConfig;
use d_engine::network::{Dialer, Network, Remote, Stream, async_trait};
use d_engine_harness::load::{Figures, Load};
use three_nodes::Result;
use tokio::net::{TcpListener, TcpStream};

use crate::alternate::alternate;
use crate::report::at_least;
use crate::{Nodes, seconds};

const KEYS: u64 = 10_000;

#[derive(Args)]
pub(crate) struct Comparison {
    /// Writers, each with one put in flight
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Seconds of each round
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    seconds: f64,
    /// Rounds on each transport, after a warm-up round
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    nodes: Nodes,
}

impl Comparison {
    pub(crate) async fn measure(&self) -> Result<()> {
        let (dirs, engine) = ([self.nodes.temporary_dir()?, self.nodes.temporary_dir()?], self.nodes.engine);
        let clusters =
            [Cluster::start_with(dirs[0].path(), engine, supply).await?, Cluster::start(dirs[1].path(), engine).await?];
        let round = Duration::from_secs_f64(self.seconds);
        let load = Load { clients: self.clients, rate: None, round, rounds: self.rounds as usize };
        let round = async |side: usize, _: bool| {
            let target = Arc::new(clusters[side].target(Api::Embedded, KEYS, self.nodes.value_bytes)?);
            let put = move |random| {
                let target = Arc::clone(&target);
                async move { target.call(Work::Put, random).await.map(drop) }
            };
            load.round(put).await
        };
        let (figures, ratio) = alternate(&load, round).await?;
        println!("{}", Figures::HEADINGS);
        for (figures, name) in figures.into_iter().zip(["supplied", "built-in"]) {
            println!("{}", figures.named(name.to_owned(), "put".to_owned()).line());
        }
        println!("{}", at_least("supplied ÷ built-in, median of neighbouring rounds", ratio, 0.8));
        for cluster in clusters {
            cluster.stop().await?;
        }
        Ok(())
    }
}

/// Takes the node's port over, and passes its connections to the node as streams.
fn supply(mut config: NodeConfig) -> Result<NodeConfig> {
    let address = config.node.listen.take().ok_or("the node has no address")?;
    let listener = std::net::TcpListener::bind(&address)?;
    listener.set_nonblocking(true)?;
    let (listener, network) = (TcpListener::from_std(listener)?, Network::new(Tcp));
    let config = config.advertise(address).network(&network);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let network = network.clone();
            tokio::spawn(async move {
                socket.set_nodelay(true)?;
                network.serve(socket, Remote::node()).await
            });
        }
    });
    Ok(config)
}

struct Tcp;

#[async_trait]
impl Dialer for Tcp {
    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(Box::new(socket))
    }
}
