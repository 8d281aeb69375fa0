//! A rolling restart that trusts only `/readyz`: the longest wait of a write, when each restarted node needs a snapshot.

use std::path::Path;
use std::time::{Duration, Instant};

use d_engine::Client;
use three_nodes::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Repair, filled};
use crate::processes::{Processes, STEP_TIMEOUT};
use crate::report::{Row, at_most, stated};
use crate::writes;

const CALLERS: usize = 16;
/// Between two writes of a caller, and between two probes.
const PAUSE: Duration = Duration::from_millis(10);

pub(super) async fn measure(repair: &Repair, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut cluster = filled(program, dir, repair.rolling_mib, &[]).await?;
    // With a session, the client retries a write whose outcome is unknown.
    let (client, (stop, stopped)) = (Client::new(cluster.nodes.addresses())?, watch::channel(false));
    let callers: JoinSet<_> = (0..CALLERS).map(|_| write_until(client.clone(), stopped.clone())).collect();
    let started = Instant::now();
    for node in cluster.nodes.ids().into_iter().cycle().take(repair.restarts) {
        restart_across_snapshot(&mut cluster, node).await?;
        eprintln!("  node {node} is ready at {:.1?}", started.elapsed());
    }
    stop.send_replace(true);
    let waits = callers.join_all().await.into_iter().collect::<std::result::Result<Vec<_>, _>>()?.concat();
    let what = format!("{} restarts with {} MiB: the longest write, in seconds", repair.restarts, repair.rolling_mib);
    Ok(vec![
        stated("puts/s", waits.len() as f64 / started.elapsed().as_secs_f64()),
        at_most(&what, waits.into_iter().max().unwrap_or_default().as_secs_f64(), 2.0),
    ])
}

/// Returns the duration of each write, or the first error.
async fn write_until(client: Client, stopped: watch::Receiver<bool>) -> std::result::Result<Vec<Duration>, String> {
    let (put, mut waits) = (writes::put(&client), Vec::new());
    while !*stopped.borrow() {
        let started = Instant::now();
        put(waits.len() as u64).await?;
        waits.push(started.elapsed());
        sleep(PAUSE).await;
    }
    Ok(waits)
}

/// Keeps a node down until the others have purged entries that it lacks, and returns as soon as it reports ready.
async fn restart_across_snapshot(cluster: &mut Processes, node: u64) -> Result<()> {
    cluster.nodes.stop(node, STEP_TIMEOUT).await?;
    let leader = cluster.leader().await?;
    let last = cluster.status(leader).await?.last;
    for other in cluster.nodes.ids().into_iter().filter(|other| *other != node) {
        cluster.wait_until(other, "has applied a later write", |status| status.applied > last).await?;
        cluster.snapshot(other).await?;
    }
    cluster.start_node(node, &[])?;
    let ready = async {
        while !is_ready(cluster.nodes.address(node)).await.unwrap_or(false) {
            sleep(PAUSE).await;
        }
    };
    timeout(STEP_TIMEOUT, ready).await.map_err(|_| format!("node {node} did not become ready").into())
}

async fn is_ready(address: &str) -> std::io::Result<bool> {
    let (mut stream, mut start) = (TcpStream::connect(address).await?, [0; 12]);
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").await?;
    stream.read_exact(&mut start).await.map(|_| start.ends_with(b" 200"))
}
