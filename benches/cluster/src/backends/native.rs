//! Puts and cached point reads through the native client, without history.

use three_nodes::Result;

use super::results::Column;
use super::{CLIENTS, Measured, Sizes, VALUE_BYTES, wait_until_idle};
use crate::processes::Processes;
use crate::repeat::{Until, pick, repeat};
use crate::writes::{self, key, value};

/// Reads use only this many keys, which fit in the cache of every backend.
const CACHED_KEYS: u64 = 10_000;

pub(super) async fn measure(mut cluster: Processes, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let (keys, leader) = (sizes.keys.div_ceil(3), cluster.leader().await?);
    let (client, nodes) = (cluster.client_of(leader)?, &cluster.nodes);
    writes::fill(&client, keys, VALUE_BYTES).await?;
    wait_until_idle(nodes).await?;

    let (reader, cached) = (client.clone(), keys.min(CACHED_KEYS));
    let get = move |number| writes::verify(reader.clone(), number, VALUE_BYTES);
    repeat(CLIENTS, Until::Count(cached), get.clone()).await?;
    let get = move |number| get(pick(number, cached));
    let gets = Measured::reads(nodes, sizes, |until| repeat(CLIENTS, until, get.clone())).await?;
    column.add("cached native get, requests/s", gets.per_second);
    column.add("cached native get, µs of CPU", gets.cpu_us);

    let put = move |number| {
        let client = client.clone();
        async move { client.put(key(pick(number, keys)), value(keys + number, VALUE_BYTES)).await.map(drop) }
    };
    let puts = Measured::writes(nodes, repeat(CLIENTS, Until::Count(sizes.puts), put)).await?;
    column.add("native put, requests/s", puts.per_second);
    column.add("native put, µs of CPU", puts.cpu_us);
    Ok(cluster.nodes.check()?)
}
