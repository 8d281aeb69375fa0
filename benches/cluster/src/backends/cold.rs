//! Requests that find nothing prepared: the first count after a load, and gets and puts that miss the page cache.

use std::time::Instant;

use cluster_bench::servers::Servers;
use d_engine_harness::load::Spread;
use three_nodes::Result;

use super::client::EtcdClient;
use super::data::Data;
use super::results::Column;
use super::snapshots::Snapshots;
use super::{CLIENTS, PAGE_KEYS, VALUE_BYTES, wait_until_idle};
use crate::repeat::{Completed, Until, repeat};

#[path = "../../../storage/benches/backends/page_cache.rs"]
mod page_cache;

const PASSES: usize = 5;
/// A pass makes one request for this many keys, so that it rarely reads a page twice.
const KEYS_PER_REQUEST: u64 = 160;

pub(super) async fn measure(mut servers: Servers, data: Data, column: &mut Column<'_>) -> Result<()> {
    if !page_cache::CAN_EVICT {
        return Err("evicting files from the page cache requires Linux".into());
    }
    let client = EtcdClient::connect(&servers).await?;
    client.fill(0..data.keys, VALUE_BYTES).await?;
    let middle = data.keys / 2;
    let started = Instant::now();
    client.clone().page(middle, PAGE_KEYS.into(), middle, data.keys - middle).await?;
    column.add("first page with a count after loading, ms", started.elapsed().as_secs_f64() * 1e3);
    // Otherwise, a periodic snapshot could read the store back into the page cache.
    Snapshots::start(&servers.nodes)?.finish().await?;
    wait_until_idle(&servers.nodes).await?;

    let requests = data.keys.div_ceil(KEYS_PER_REQUEST);
    let reader = client.clone();
    let get = move |_| reader.clone().get(data, data.random_key(), None);
    let gets = median_rate(&servers, || repeat(CLIENTS, Until::Count(requests), get.clone())).await?;
    column.add("cold get, requests/s", gets);
    let put = move |_| client.clone().put(data, fastrand::u64(..));
    let puts = median_rate(&servers, || repeat(CLIENTS, Until::Count(requests), put.clone())).await?;
    column.add("cold put, requests/s", puts);
    Ok(servers.nodes.check()?)
}

/// Evicts the stores before each pass. The backends keep their own caches.
async fn median_rate(servers: &Servers, pass: impl AsyncFn() -> Result<Completed>) -> Result<f64> {
    let mut rates = Vec::new();
    for _ in 0..PASSES {
        for id in servers.nodes.ids() {
            page_cache::evict(&servers.nodes.data(id).join("kv"))?;
        }
        rates.push(pass().await?.per_second());
    }
    Ok(Spread::of(rates).unwrap_or_default().median)
}
