//! How long each part of a call takes. The three nodes in this process emit an event at each trace point that a call passes
//! (`d_engine::budget`); here the events of each call are joined.
//!
//! A write is recognized by the index of its entry, a read only by time, so that reads need a single caller.

mod collector;
mod legs;

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use cluster_bench::{Api, Cluster, Target, Work};
use three_nodes::Result;

use collector::Collector;
use legs::{Legs, Sample};

#[derive(Args)]
pub(crate) struct Budget {
    /// How the leader is called
    #[arg(long, value_enum, default_value_t = Api::Embedded)]
    api: Api,
    /// Kind of call: put, or get with one caller
    #[arg(long, value_enum, default_value_t = Work::Put)]
    works: Work,
    /// Callers, each with one call in flight
    #[arg(long, default_value_t = 1)]
    clients: usize,
    /// Seconds of the measurement
    #[arg(long, default_value_t = 5.0, value_parser = crate::seconds)]
    seconds: f64,
    /// Keys, written before the measurement
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    #[command(flatten)]
    nodes: crate::Nodes,
}

impl Budget {
    pub(crate) async fn measure(&self) -> Result<()> {
        if self.works != Work::Put && (self.works != Work::Get || self.clients != 1) {
            return Err("only puts, and linearizable gets of one caller, can be followed".into());
        }
        let collector = Collector::install()?;
        let dir = self.nodes.temporary_dir()?;
        let cluster = Cluster::start(dir.path(), self.nodes.engine).await?;
        let target = Arc::new(cluster.target(self.api, self.keys, self.nodes.value_bytes)?);
        target.fill().await?;
        let round = Duration::from_secs_f64(self.seconds);
        self.calls(&target, round / 4).await?;
        collector.record(true);
        let samples = self.calls(&target, round).await?;
        collector.record(false);
        let leader = cluster.leader()?.0.id();
        cluster.stop().await?;
        let events = collector.take();
        let legs = match self.works {
            Work::Put => legs::of_writes(&events, leader, &samples, self.clients == 1),
            _ => legs::of_reads(&events, leader, &samples),
        };
        print!("{}", legs.text());
        Ok(())
    }

    async fn calls(&self, target: &Arc<Target>, round: Duration) -> Result<Vec<Sample>> {
        let until = Instant::now() + round;
        let mut callers = Vec::new();
        for _ in 0..self.clients {
            let (target, work) = (Arc::clone(target), self.works);
            callers.push(tokio::spawn(async move {
                let mut samples = Vec::new();
                while Instant::now() < until {
                    let called = Instant::now();
                    let index = target.call(work, fastrand::u64(..)).await?;
                    samples.push(Sample { called, returned: Instant::now(), index });
                }
                Ok::<_, d_engine::ClientError>(samples)
            }));
        }
        let mut samples = Vec::new();
        for caller in callers {
            samples.extend(caller.await??);
        }
        Ok(samples)
    }
}

impl Legs {
    fn text(&self) -> String {
        let mut text = format!(
            "{} of {} calls could be followed from end to end\n{:<62} {:>10} {:>10}\n",
            self.followed, self.calls, "leg", "median", "p99"
        );
        for leg in &self.legs {
            let micros = |duration: Duration| format!("{:.1} µs", duration.as_secs_f64() * 1e6);
            let (median, p99) = leg.quantiles();
            text.push_str(&format!("{:<62} {:>10} {:>10}\n", leg.name, micros(median), micros(p99)));
        }
        text
    }
}
