//! Commands per second through `OnDisk`, compared with the same state machine by hand.
//!
//! Each side is a single node in this process, so that no network or peer hides the difference.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use d_engine::state_machine::OnDisk;
use d_engine::{Node, NodeConfig};
use d_engine_harness::load::Load;
use three_nodes::Result;

use super::show;
use super::twins::{ByHand, Items};
use crate::alternate::alternate;
use crate::processes::STEP_TIMEOUT;
use crate::report::at_least;

const KEYS: u64 = 20_000;
const RATIO_MIN: f64 = 0.95;

#[derive(Debug, Args)]
pub(super) struct Throughput {
    /// Numbers of callers, measured one after the other; each caller has one command in flight
    #[arg(long, value_delimiter = ',', default_values_t = [1, 100, 1000])]
    clients: Vec<usize>,
    /// Seconds of each round
    #[arg(long, default_value_t = 1.0, value_parser = crate::seconds)]
    seconds: f64,
    /// Rounds on each side, after a warm-up round
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

impl Throughput {
    pub(super) async fn measure(&self, dir: &Path) -> Result<()> {
        for &clients in &self.clients {
            let dir = tempfile::tempdir_in(dir)?;
            let builder = |name| Node::builder(NodeConfig::for_dir(dir.path().join(name)).request_timeout_ms(60_000));
            let nodes = [
                Arc::new(builder("wrapped").open_state_machine(OnDisk::<Items>::open).start().await?),
                Arc::new(builder("by-hand").open_state_machine(ByHand::create).start().await?),
            ];
            for node in &nodes {
                node.wait_ready(STEP_TIMEOUT).await?;
                fill(node).await?;
            }
            let load = Load {
                clients,
                rate: None,
                round: Duration::from_secs_f64(self.seconds),
                rounds: self.rounds as usize,
            };
            let round = async |side: usize, _: bool| {
                let node = Arc::clone(&nodes[side]);
                let call = move |random| {
                    let node = Arc::clone(&node);
                    async move { node.propose(command(random % KEYS, random)).await.map(drop) }
                };
                load.round(call).await
            };
            let ([wrapped, by_hand], ratio) = alternate(&load, round).await?;
            show(&format!("{clients} in flight: commands/s through OnDisk"), wrapped.median());
            show("    by hand", by_hand.median());
            println!("{}", at_least("    through OnDisk ÷ by hand, in neighbouring rounds", ratio, RATIO_MIN));
            for node in &nodes {
                node.shutdown().await?;
            }
        }
        Ok(())
    }
}

/// Sends one command for each key, so that the first rounds have as much data as the last.
async fn fill(node: &Arc<Node>) -> Result<()> {
    for keys in Vec::from_iter(0..KEYS).chunks(500) {
        let mut commands = tokio::task::JoinSet::new();
        for &key in keys {
            let node = Arc::clone(node);
            commands.spawn(async move { node.propose(command(key, key)).await });
        }
        commands.join_all().await.into_iter().try_for_each(|reply| reply.map(drop))?;
    }
    Ok(())
}

/// One in eight is a deletion, and the others store 16 to 1,024 random bytes.
fn command(key: u64, seed: u64) -> Bytes {
    let mut random = fastrand::Rng::with_seed(seed);
    let len = if random.u8(..8) == 0 { 0 } else { 16 << random.u8(..7) };
    let mut command = vec![0; 8 + len];
    command[..8].copy_from_slice(&key.to_be_bytes());
    random.fill(&mut command[8..]);
    command.into()
}
