//! Measures the throughput, requests and disk use of three nodes on SeaweedFS, with 30 ms added to each request.
//!
//! The variables `DATA_MIB`, `IDLE_MINUTES` and `REPLACEMENTS` shorten the run.

#![allow(clippy::unwrap_used, reason = "a benchmark")]

mod proxy;
#[path = "../../tests/support/mod.rs"]
mod support;

use std::cell::Cell;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use d_engine_core::Bytes;
use futures_util::{StreamExt as _, stream};
use support::cluster::{Cluster, stores_in};
use support::eventually;
use support::seaweed::Seaweed;

const VALUE_BYTES: u64 = 4096;
const CLIENTS: usize = 64;
/// 8 MiB of values.
const HOT_KEYS: u64 = 2048;
const PHASE: Duration = Duration::from_secs(10);
const MIB: f64 = (1 << 20) as f64;

#[derive(Clone, Copy)]
enum Call {
    Get,
    Put,
}

fn main() {
    let started = Instant::now();
    let keys = (variable("DATA_MIB", 1024) << 20) / VALUE_BYTES;
    let server = Seaweed::new();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let endpoint = runtime.block_on(proxy::start(server.address()));
    let mut cluster = Cluster::new(endpoint, &["storage.cache_bytes=64MiB", "repair.check_interval_ms=86400000"]);

    measure(&mut cluster, "puts of new keys, in order", Call::Put, 0..keys);
    report_space(&cluster, &server);
    measure(&mut cluster, "gets beyond the cache", Call::Get, random_keys(keys, 1));
    measure(&mut cluster, "(warming the cache)", Call::Get, random_keys(HOT_KEYS, 2));
    measure(&mut cluster, "gets inside the cache", Call::Get, random_keys(HOT_KEYS, 3));
    measure(&mut cluster, "overwrites inside the cache", Call::Put, random_keys(HOT_KEYS, 4));
    measure(&mut cluster, "overwrites beyond the cache", Call::Put, random_keys(keys, 5));
    report_space(&cluster, &server);

    cluster.run_online("verify");
    println!("a consistency check: {:.0} requests per node", proxy::take_count() / 3.0);

    for id in (0..variable("REPLACEMENTS", 5)).map(|round| round % 3 + 1) {
        let replacing = Instant::now();
        cluster.replace(id);
        println!("replacing member {id}: {:.0?}, {} requests", replacing.elapsed(), proxy::take_count());
    }
    report_space(&cluster, &server);
    cluster.prune();
    assert_eq!(stores_in(&server), cluster.live_stores());
    eventually("the snapshots for new members are deleted", || {
        (1..=3).all(|id| size_mib(&cluster.nodes.data(id).join("snapshots")) < 1.0)
    });
    println!("after the clean-up, only the live stores are left");
    report_space(&cluster, &server);

    // Garbage is collected every ten minutes, and the tables that the load has replaced are gone after half an hour.
    proxy::take_count();
    for minute in 1..=variable("IDLE_MINUTES", 40) {
        sleep(Duration::from_secs(60));
        println!("idle minute {minute}: {:.1} requests per node", proxy::take_count() / 3.0);
    }
    report_space(&cluster, &server);
    println!("finished in {:.0?}", started.elapsed());
}

/// The count of requests includes the uploads and compactions that follow the writes.
fn measure(cluster: &mut Cluster, title: &str, call: Call, keys: impl Iterator<Item = u64>) {
    let mut random = fastrand::Rng::with_seed(0);
    let value: Bytes = (0..VALUE_BYTES).map(|_| random.u8(..)).collect();
    let retries = Cell::new(0);
    let once = async |key: String| match call {
        Call::Get => cluster.client.get(key).await.map(|found| assert_eq!(found.value.as_ref(), Some(&value))),
        Call::Put => cluster.client.put(key, value.clone()).await.map(drop),
    };
    let send = async |key: u64| {
        while let Err(error) = once(format!("key/{key:08}")).await {
            assert!(retries.replace(retries.get() + 1) < 1000, "{error}");
        }
    };
    proxy::take_count();
    let started = Instant::now();
    let calls = stream::iter(keys).map(&send);
    let calls = cluster.runtime.block_on(calls.buffer_unordered(CLIENTS).count()) as f64;
    let throughput = calls / started.elapsed().as_secs_f64();
    let mut requests = proxy::take_count();
    if let Call::Put = call {
        cluster.settle();
        cluster.snapshot();
        eventually("the compactions have finished", || {
            sleep(Duration::from_secs(2));
            let more = proxy::take_count();
            requests += more;
            more == 0.0
        });
    }
    println!("{title}: {throughput:.0}/s, {:.3} requests each, {} retries", requests / calls, retries.get());
}

fn random_keys(count: u64, seed: u64) -> impl Iterator<Item = u64> {
    let end = Instant::now() + PHASE;
    let mut random = fastrand::Rng::with_seed(seed);
    std::iter::from_fn(move || (Instant::now() < end).then(|| random.u64(..count)))
}

fn report_space(cluster: &Cluster, server: &Seaweed) {
    for id in 1..=3 {
        let dir = cluster.nodes.data(id);
        let log = size_mib(&dir.join("log"));
        println!("  disk of node {id}: {log:.0} MiB of log, and {:.3} MiB else", size_mib(&dir) - log);
    }
    let bytes: u64 = server.objects().iter().map(|object| object.size).sum();
    println!("  bucket: {} stores, {:.0} MiB", stores_in(server).len(), bytes as f64 / MIB);
}

fn size_mib(path: &Path) -> f64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_mib(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0.0, |file| file.len() as f64 / MIB),
    }
}

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}
