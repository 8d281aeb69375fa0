//! Transactions, leases, locks, watches and access control, compared with etcd. Both systems serve the same etcd client.

mod calls;

use std::time::Duration;

use clap::Args;
use cluster_bench::name;
use cluster_bench::servers::Servers;
use d_engine_harness::load::{Figures, Load};
use three_nodes::Result;

use crate::alternate::alternate;
use crate::etcd_calls;
use crate::processes::Rivals;
use calls::{Caller, KEYS, Work};

#[derive(Debug, Args)]
pub(crate) struct Features {
    #[command(flatten)]
    rivals: Rivals,
    /// Kinds of requests
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "put,get,update,lease,keep-alive,lock,shared-lock,watch"
    )]
    works: Vec<Work>,
    /// Numbers of clients; each has one request in flight
    #[arg(long, value_delimiter = ',', default_values_t = [1, 100])]
    clients: Vec<usize>,
    /// Enables access control, and sends a user's token with every request
    #[arg(long)]
    access_control: bool,
    /// Seconds of each round
    #[arg(long, default_value_t = 1.0, value_parser = crate::seconds)]
    seconds: f64,
    /// Rounds for each system, after a warm-up round
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

impl Features {
    pub(crate) async fn measure(&self) -> Result<()> {
        let dir = tempfile::tempdir_in(&self.rivals.dir)?;
        let mut ours = Servers::of_d_engine(&self.rivals.binary.path()?, &dir.path().join("d-engine")).await?;
        let mut etcd = Servers::of_etcd(&self.rivals.etcd, &dir.path().join("etcd")).await?;
        let callers = [self.prepare(&ours).await?, self.prepare(&etcd).await?];
        println!("| work | clients | d-engine: per second; median ms | etcd | ratio |\n|---|--:|--:|--:|--:|");
        for &work in &self.works {
            for &clients in &self.clients {
                let round = Duration::from_secs_f64(self.seconds);
                let load = Load { clients, rate: None, round, rounds: self.rounds as usize };
                let ([ours, etcd], ratio) = alternate(&load, async |side, _| {
                    let caller = callers[side].clone();
                    load.round(move |random| caller.clone().call(work, random)).await
                })
                .await?;
                println!("| {} | {clients} | {} | {} | {ratio:.2} |", name(&work), cell(&ours), cell(&etcd));
            }
        }
        ours.nodes.check()?;
        Ok(etcd.nodes.check()?)
    }

    async fn prepare(&self, servers: &Servers) -> Result<Caller> {
        etcd_calls::fill(servers, KEYS).await?;
        Caller::connect(&servers.leader().await?.endpoint, self.access_control).await
    }
}

fn cell(figures: &Figures) -> String {
    format!("{:.0}; {:.2}", figures.median(), figures.latencies_ns().0 as f64 / 1e6)
}
