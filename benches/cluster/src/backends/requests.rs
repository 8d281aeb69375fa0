//! Requests on a filled store through the etcd API: CPU time, latency during background work, and memory and disk use.

use std::process::Command;
use std::time::{Duration, Instant};

use cluster_bench::servers::{Servers, resident_bytes};
use d_engine_harness::processes::LocalCluster;
use three_nodes::Result;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use super::client::EtcdClient;
use super::results::{Column, Ratio};
use super::{BACKGROUND_TIMEOUT, CLIENTS, Measured, Sizes, VALUE_BYTES, wait_until_idle};
use crate::repeat::{Until, pick, repeat};
use crate::report::mib;

const PAGE_KEYS: u64 = 500;
/// 200 puts per second.
const PUT_INTERVAL: Duration = Duration::from_millis(5);

/// Each step connects again, in case the previous one has caused an election.
pub(super) async fn measure(mut servers: Servers, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let started = Instant::now();
    EtcdClient::connect(&servers).await?.fill(0..sizes.keys, VALUE_BYTES).await?;
    column.add("loading, keys/s", sizes.keys as f64 / started.elapsed().as_secs_f64());
    wait_until_idle(&servers.nodes).await?;
    footprint(&servers.nodes, "after loading", column)?;
    reads(&servers, sizes, column).await?;
    writes(&servers, sizes, column).await?;
    background_work(&servers, sizes, column).await?;
    servers.nodes.check()?;
    footprint(&servers.nodes, "at the end", column)
}

async fn reads(servers: &Servers, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let (client, keys) = (EtcdClient::connect(servers).await?, sizes.keys);
    let get = move |number| client.clone().get(pick(number, keys));
    let gets = Measured::reads(&servers.nodes, sizes, |until| repeat(CLIENTS, until, get.clone())).await?;
    add(column, "linearizable get", &gets);

    let client = EtcdClient::connect(servers).await?;
    let page = move |_| client.clone().page(0, PAGE_KEYS, 0..keys);
    let pages = Measured::reads(&servers.nodes, sizes, |until| repeat(1, until, page.clone())).await?;
    column.compare("first page of 500 with a count, ms of CPU", pages.cpu_us / 1e3, Ratio::EtcdToOurs);
    Ok(())
}

async fn writes(servers: &Servers, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let (client, &Sizes { keys, puts, .. }) = (EtcdClient::connect(servers).await?, sizes);
    let put = move |number| client.clone().put(pick(number, keys), keys + number);
    add(column, "put", &Measured::writes(&servers.nodes, repeat(CLIENTS, Until::Count(puts), put)).await?);

    let client = EtcdClient::connect(servers).await?;
    let update = move |number| client.clone().update(pick(puts + number, keys), keys + puts + number);
    let updates = repeat(CLIENTS, Until::Count(puts.div_ceil(5)), update);
    add(column, "2 KiB transaction", &Measured::writes(&servers.nodes, updates).await?);
    Ok(())
}

fn add(column: &mut Column<'_>, request: &str, measured: &Measured) {
    column.add(&format!("{request}, requests/s"), measured.per_second);
    column.compare(&format!("{request}, µs of CPU"), measured.cpu_us, Ratio::EtcdToOurs);
}

async fn background_work(servers: &Servers, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let window = Duration::from_secs_f64(3.0 * sizes.seconds);
    let client = EtcdClient::connect(servers).await?;
    let (compacted, puts) =
        tokio::join!(timeout(BACKGROUND_TIMEOUT, client.compact()), put_p99_ms(&client, sizes.keys, sleep(window)));
    compacted.map_err(|_| "the compaction timed out")??;
    column.compare("p99 of 200 puts/s after a compaction, ms", puts?.0, Ratio::OursToEtcd);
    wait_until_idle(&servers.nodes).await?;

    let (client, started) = (EtcdClient::connect(servers).await?, Instant::now());
    let download = async {
        let bytes = timeout(BACKGROUND_TIMEOUT, client.download_snapshot()).await;
        let took = started.elapsed();
        sleep(window.saturating_sub(took)).await;
        (bytes, took)
    };
    let (p99, (bytes, took)) = put_p99_ms(&client, sizes.keys, download).await?;
    if bytes.map_err(|_| "the snapshot timed out")?? < sizes.keys * VALUE_BYTES as u64 {
        return Err("the snapshot is smaller than the values in the store".into());
    }
    column.compare("p99 of 200 puts/s during a snapshot, ms", p99, Ratio::OursToEtcd);
    column.add("snapshot download, s", took.as_secs_f64());
    Ok(())
}

/// Writes until `work` completes, and also returns its output. A put does not wait for earlier ones, so a stall counts in full.
async fn put_p99_ms<T>(client: &EtcdClient, keys: u64, work: impl Future<Output = T>) -> Result<(f64, T)> {
    let (mut work, mut ticks, mut puts) = (std::pin::pin!(work), interval(PUT_INTERVAL), JoinSet::new());
    let output = loop {
        tokio::select! {
            biased;
            due = ticks.tick() => {
                // Counts down, so that the keys and values differ from those of the earlier writes.
                let number = u64::MAX - puts.len() as u64;
                let put = client.clone().put(pick(number, keys), number);
                puts.spawn(async move { put.await.map(|()| due.elapsed()) });
            }
            output = &mut work => break output,
        }
    };
    let mut latencies = puts.join_all().await.into_iter().collect::<std::result::Result<Vec<_>, _>>()?;
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).ok_or("no put was sent")?;
    Ok((p99.as_secs_f64() * 1e3, output))
}

/// Adds the mean of the nodes. Unlike the heap, resident memory includes mapped files, such as etcd's database.
fn footprint(nodes: &LocalCluster, when: &str, column: &mut Column<'_>) -> Result<()> {
    let kib = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
    let (pids, mut heap_kib, mut disk_kib) = (nodes.pids(), 0, 0);
    for (&id, pid) in &pids {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        heap_kib += status.split_once("RssAnon:").and_then(|(_, rest)| kib(rest)).ok_or("a node has exited")?;
        // The mem engine has no directory.
        if nodes.data(id).exists() {
            // du fails if the node deletes a file meanwhile, but still prints the total.
            let du = Command::new("du").arg("-sk").arg(nodes.data(id)).output()?;
            disk_kib += kib(&String::from_utf8_lossy(&du.stdout)).ok_or("du printed no size")?;
        }
    }
    for (what, bytes) in
        [("heap", heap_kib << 10), ("resident memory", resident_bytes(nodes)), ("disk", disk_kib << 10)]
    {
        column.add(&format!("{what} {when}, MiB per node"), mib(bytes) / pids.len() as f64);
    }
    Ok(())
}
