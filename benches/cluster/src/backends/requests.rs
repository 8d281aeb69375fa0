//! Requests on a filled store through the etcd API: CPU time, latency during background work, and memory and disk use.

use std::process::Command;
use std::time::{Duration, Instant};

use cluster_bench::servers::{Servers, resident_bytes};
use d_engine_harness::load::Spread;
use d_engine_harness::processes::LocalCluster;
use three_nodes::Result;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use super::client::EtcdClient;
use super::data::Data;
use super::results::{Column, Ratio};
use super::steady_puts::{self, Retained};
use super::system::Kind;
use super::{BACKGROUND_TIMEOUT, CLIENTS, Measured, PAGE_KEYS, Sizes, VALUE_BYTES, wait_until_idle};
use crate::repeat::{Completed, Until, pick, repeat};
use crate::report::mib;

/// Their 2 KiB values exceed the 16 MiB of recent events that a node buffers for watches.
const TRANSACTIONS: u64 = 10_000;
const EVENTS_PER_WATCH: u64 = 10_000;
/// 200 requests per second.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
const LONE_PUTS: u64 = 400;

/// Each step connects again, in case the previous one has caused an election.
pub(super) async fn measure(
    mut servers: Servers,
    kind: Kind,
    data: Data,
    sizes: &Sizes,
    column: &mut Column<'_>,
) -> Result<()> {
    // The puts come first, because a store is at its smallest and quickest directly after loading.
    let retained = puts(&servers, kind, data, sizes, column).await?;
    gets(&servers, data, &retained, sizes, column).await?;
    pages(&servers, data, sizes, column).await?;
    lone_puts(&servers, data, column).await?;
    displace_events(&servers, data, &retained).await?;
    watches(&servers, &retained, sizes, column).await?;
    background_work(&servers, data, sizes, column).await?;
    Ok(servers.nodes.check()?)
}

/// Loads the store, and then overwrites random keys.
pub(super) async fn puts(
    servers: &Servers,
    kind: Kind,
    data: Data,
    sizes: &Sizes,
    column: &mut Column<'_>,
) -> Result<Retained> {
    let started = Instant::now();
    EtcdClient::connect(servers).await?.fill(0..data.keys, VALUE_BYTES).await?;
    column.add("loading in key order, keys/s", data.keys as f64 / started.elapsed().as_secs_f64());
    let (puts, retained) = steady_puts::measure(servers, kind, data, sizes.puts(data), column).await?;
    puts.record("put", column);
    footprint(&servers.nodes, "after the puts", column)?;
    Ok(retained)
}

async fn gets(
    servers: &Servers,
    data: Data,
    retained: &Retained,
    sizes: &Sizes,
    column: &mut Column<'_>,
) -> Result<()> {
    let client = EtcdClient::connect(servers).await?;
    let get = move |_| client.clone().get(data, data.random_key(), None);
    let gets = Measured::reads(&servers.nodes, sizes, |until| repeat(CLIENTS, until, get.clone())).await?;
    gets.record("linearizable get", column);

    // Only keys that have changed since the revision are read from the history.
    let client = EtcdClient::connect(servers).await?;
    let puts = retained.puts.clone();
    let revision = retained.compacted;
    let get = move |_| client.clone().get(data, data.key_of_put(fastrand::u64(puts.clone())), Some(revision));
    let gets = Measured::reads(&servers.nodes, sizes, |until| repeat(CLIENTS, until, get.clone())).await?;
    column.compare("get at a past revision, µs of CPU", gets.cpu_us, Ratio::EtcdToOurs);
    Ok(())
}

/// Every page has a new range and follows the creation of a key, so no earlier count answers it.
async fn pages(servers: &Servers, data: Data, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let client = EtcdClient::connect(servers).await?;
    let run = async {
        let started = Instant::now();
        let mut inserted = Vec::new();
        for pass in (0..u64::MAX).take_while(|pass| *pass == 0 || started.elapsed() < sizes.read_time()) {
            for from in data.page_starts(pass) {
                let place = data.random_key();
                client.insert_after(place, inserted.len()).await?;
                inserted.push(place);
                let count = data.keys - from + inserted.iter().filter(|place| **place >= from).count() as u64;
                client.clone().page(from, PAGE_KEYS.into(), from, count).await?;
            }
        }
        Ok(inserted.len() as u64)
    };
    let pages = Measured::of(&servers.nodes, Completed::timed(run)).await?;
    column.compare("put and page of 500 with a count, ms of CPU", pages.cpu_us / 1e3, Ratio::EtcdToOurs);
    Ok(())
}

/// A put that arrives alone cannot share a batch, and must not wait for one.
async fn lone_puts(servers: &Servers, data: Data, column: &mut Column<'_>) -> Result<()> {
    let client = EtcdClient::connect(servers).await?;
    let mut ticks = interval(REQUEST_INTERVAL);
    let mut latencies = Vec::new();
    for _ in 0..LONE_PUTS {
        ticks.tick().await;
        let started = Instant::now();
        client.clone().put(data, fastrand::u64(..)).await?;
        latencies.push(started.elapsed().as_secs_f64() * 1e3);
    }
    column.compare("lone put, median ms", Spread::of(latencies).unwrap_or_default().median, Ratio::OursToEtcd);
    Ok(())
}

/// Displaces the puts from the buffer of recent events, so that a watch reads them from the store.
async fn displace_events(servers: &Servers, data: Data, retained: &Retained) -> Result<()> {
    let client = EtcdClient::connect(servers).await?;
    let first = retained.puts.end;
    let update = move |number| client.clone().update(data.key_of_put(first + number), data.keys + number);
    repeat(CLIENTS, Until::Count(TRANSACTIONS), update).await?;
    wait_until_idle(&servers.nodes).await
}

async fn watches(servers: &Servers, retained: &Retained, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let client = EtcdClient::connect(servers).await?;
    let oldest = retained.compacted + 1;
    let revisions = retained.puts.end - retained.puts.start;
    let events = revisions.min(EVENTS_PER_WATCH);
    let watch = move |number| {
        let start = oldest + pick(number, revisions - events + 1).cast_signed();
        client.clone().watch(start..start + events.cast_signed())
    };
    let watches = Measured::of(&servers.nodes, repeat(1, Until::Elapsed(sizes.read_time()), watch)).await?;
    column.compare(
        "watch from a past revision, µs of CPU per event",
        watches.cpu_us / events as f64,
        Ratio::EtcdToOurs,
    );
    Ok(())
}

async fn background_work(servers: &Servers, data: Data, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let window = 3 * sizes.read_time();
    let client = EtcdClient::connect(servers).await?;
    let revision = client.revision().await?;
    let (compacted, puts) = tokio::join!(client.clone().compact(revision), put_p99_ms(&client, data, sleep(window)));
    compacted?;
    column.compare("p99 of 200 puts/s after a compaction, ms", puts?.0, Ratio::OursToEtcd);
    wait_until_idle(&servers.nodes).await?;

    let (client, started) = (EtcdClient::connect(servers).await?, Instant::now());
    let download = async {
        let bytes = timeout(BACKGROUND_TIMEOUT, client.download_snapshot()).await;
        let took = started.elapsed();
        sleep(window.saturating_sub(took)).await;
        (bytes, took)
    };
    let (p99, (bytes, took)) = put_p99_ms(&client, data, download).await?;
    if bytes.map_err(|_| "the snapshot timed out")?? < data.keys * VALUE_BYTES as u64 {
        return Err("the snapshot is smaller than the values in the store".into());
    }
    column.compare("p99 of 200 puts/s during a snapshot, ms", p99, Ratio::OursToEtcd);
    column.add("snapshot download, s", took.as_secs_f64());
    Ok(())
}

/// Writes until `work` completes, and also returns its output. A put does not wait for earlier ones, so a stall counts in full.
pub(super) async fn put_p99_ms<T>(client: &EtcdClient, data: Data, work: impl Future<Output = T>) -> Result<(f64, T)> {
    let (mut work, mut ticks, mut puts) = (std::pin::pin!(work), interval(REQUEST_INTERVAL), JoinSet::new());
    let output = loop {
        tokio::select! {
            biased;
            due = ticks.tick() => {
                let put = client.clone().put(data, fastrand::u64(..));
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
pub(super) fn footprint(nodes: &LocalCluster, when: &str, column: &mut Column<'_>) -> Result<()> {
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
