//! A node that lost its disk receives the state of its cluster: without load and without a rate limit, then under load with the
//! default rate limit.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use three_nodes::Result;

use super::{Living, logs};
use crate::processes::Processes;
use crate::report::{Row, at_least, at_most, mib};
use crate::samples::Sampler;
use crate::writes;

/// Practically unlimited.
const NO_RATE_LIMIT: &[&str] = &["snapshot.transfer_bytes_per_s=1099511627776"];
const VALUE_BYTES: usize = 1024;

struct Rejoined {
    /// From the request to add the node until it is a voter.
    took: Duration,
    /// The fields of the node's log lines on the transfer and the installation of the snapshot.
    received: Value,
    installed: Value,
}

impl Rejoined {
    fn text(&self) -> String {
        let seconds = |value: &Value| value.as_u64().unwrap_or(0) as f64 / 1e3;
        format!(
            "{:.0} MiB sent in {:.1} s, verified in {:.1} s, installed in {:.1} s; {:.1} s from the request until it is a voter",
            mib(self.received["bytes"].as_u64().unwrap_or(0)),
            seconds(&self.received["arriving_ms"]),
            seconds(&self.received["verifying_ms"]),
            seconds(&self.installed["installing_ms"]),
            self.took.as_secs_f64(),
        )
    }

    fn mib_per_second(&self) -> f64 {
        let (bytes, ms) = (self.received["bytes"].as_u64(), self.received["arriving_ms"].as_u64());
        mib(bytes.unwrap_or(0)) / (ms.unwrap_or(0).max(1) as f64 / 1e3)
    }
}

pub(super) async fn measure(living: &Living, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut cluster = Processes::start(program, dir, 3, NO_RATE_LIMIT).await?;
    let keys = living.scaled(living.state_mib << 20) / VALUE_BYTES as u64;
    eprintln!("  {keys} keys of {VALUE_BYTES} bytes are written");
    writes::fill(&cluster.client, keys, VALUE_BYTES).await?;
    let leader = cluster.leader().await?;
    let last = cluster.status(leader).await?.commit;
    let snapshot_took = cluster.snapshot(leader).await?;
    // Any node may lead later, so that the log of each must begin after its snapshot.
    for id in cluster.nodes.ids().into_iter().filter(|id| *id != leader) {
        cluster.wait_until(id, "has applied the fill", |status| status.applied >= last).await?;
        cluster.snapshot(id).await?;
    }

    eprintln!("  a node rejoins without load");
    let follower = cluster.follower().await?;
    cluster.wipe(follower, NO_RATE_LIMIT).await?;
    let rejoined = rejoin(&cluster, follower, leader).await?;
    let note = format!(
        "rejoining without load: a snapshot taken in {:.1} s, {}",
        snapshot_took.as_secs_f64(),
        rejoined.text()
    );
    let mut rows = vec![
        note,
        at_least(
            "a wiped node rejoins an idle cluster: MiB per second of the snapshot transfer",
            rejoined.mib_per_second(),
            200.0,
        ),
    ];

    cluster.shut_down().await?;
    rows.extend(under_load(living, &mut cluster).await?);
    Ok(rows)
}

/// With the default rate limit, under a load of half the peak.
async fn under_load(living: &Living, cluster: &mut Processes) -> Result<Vec<Row>> {
    cluster.start_all(&[]).await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let client = cluster.client.clone();
    let peak = living.closed_loop().run(writes::put(&client)).await?.median();
    let load = living.open_loop(writes::half(peak));
    let before = load.run(writes::put(&client)).await?;
    // Memory of the state and of the load itself.
    let sender_mib = mib(cluster.usage(leader)?.resident_bytes);
    let receiver_mib = mib(cluster.usage(follower)?.resident_bytes);

    eprintln!("  a node rejoins under {} writes per second", writes::half(peak));
    cluster.wipe(follower, &[]).await?;
    let sampler = Sampler::start(cluster);
    let (rejoined, during) = writes::load_during(&load, &client, rejoin(cluster, follower, leader)).await?;
    let used = sampler.stop();
    let p99 = (before.latencies_ns().1, during.latencies_ns().1);
    Ok(vec![
        format!("rejoining under load: {}", rejoined.text()),
        at_least(
            "a wiped node rejoins under half the peak load: writes per second ÷ before",
            during.median() / before.median(),
            0.8,
        ),
        at_most("the same: p99 of the writes ÷ before", p99.1 as f64 / p99.0 as f64, 2.0),
        at_most("the same: additional MiB of the sender", used.peak_mib(leader) - sender_mib, 64.0),
        at_most("the same: additional MiB of the receiver", used.peak_mib(follower) - receiver_mib, 64.0),
    ])
}

async fn rejoin(cluster: &Processes, node: u64, leader: u64) -> Result<Rejoined> {
    let started = Instant::now();
    cluster.replace(node, leader).await?;
    let took = started.elapsed();
    let log = cluster.nodes.log(node);
    Ok(Rejoined { took, received: logs::last(&log, "arriving_ms")?, installed: logs::last(&log, "installing_ms")? })
}
