//! Puts, gets and pages through `Client`, without history.

use d_engine::key_value::Range;
use d_engine::{Client, ClientOptions};
use three_nodes::Result;

use super::data::Data;
use super::results::Column;
use super::snapshots::Snapshots;
use super::{CLIENTS, Measured, PAGE_KEYS, Sizes, VALUE_BYTES, wait_until_idle};
use crate::processes::{Processes, STEP_TIMEOUT};
use crate::repeat::{Completed, Until, repeat};
use crate::writes::{self, key};

type Outcome = std::result::Result<(), String>;

pub(super) async fn measure(mut cluster: Processes, data: Data, sizes: &Sizes, column: &mut Column<'_>) -> Result<()> {
    let leader = cluster.leader().await?;
    let nodes = &cluster.nodes;
    // Unlike the cluster's own client, this one has a session, as an application's does by default.
    let client = Client::with_options([nodes.address(leader)], ClientOptions::default().timeout(STEP_TIMEOUT))?;
    writes::fill(&client, data.keys, VALUE_BYTES).await?;

    let window_puts = sizes.puts(data).div_ceil(2);
    let write = |window: u64| {
        let client = client.clone();
        repeat(CLIENTS, Until::Count(window_puts), move |number| {
            put(client.clone(), data, window * window_puts + number)
        })
    };
    write(0).await?;
    wait_until_idle(nodes).await?;
    // The next periodic snapshot must not fall into the measurement.
    Snapshots::start(nodes)?.finish().await?;
    wait_until_idle(nodes).await?;
    let run = async {
        let mut snapshots = Snapshots::default();
        let windows = async {
            write(1).await?;
            snapshots = Snapshots::start(nodes)?;
            write(2).await.map(|_| 2 * window_puts)
        };
        let completed = Completed::timed(windows).await?;
        snapshots.finish().await.map(|()| completed)
    };
    Measured::writes(nodes, run).await?.record("native put", column);

    let reader = client.clone();
    let read = move |_| get(reader.clone(), data);
    Measured::reads(nodes, sizes, |until| repeat(CLIENTS, until, read.clone())).await?.record("native get", column);

    let read = move |_| put_and_page(client.clone(), data);
    let pages = Measured::reads(nodes, sizes, |until| repeat(1, until, read.clone())).await?;
    column.add("native put and page of 500, ms of CPU", pages.cpu_us / 1e3);
    Ok(cluster.nodes.check()?)
}

async fn put_and_page(client: Client, data: Data) -> Outcome {
    put(client.clone(), data, fastrand::u64(..)).await?;
    let after = data.random_key();
    let range = Range::prefix("").after(key(after)).limit(PAGE_KEYS);
    let page = client.range(range).await.map_err(|error| error.to_string())?;
    let expected = (data.keys - 1 - after).min(PAGE_KEYS.into());
    if page.records.len() as u64 == expected {
        Ok(())
    } else {
        Err(format!("expected {expected} keys after {}", key(after)))
    }
}

async fn put(client: Client, data: Data, number: u64) -> Outcome {
    let (key, value) = data.put(number);
    client.put(key, value).await.map(drop).map_err(|error| error.to_string())
}

async fn get(client: Client, data: Data) -> Outcome {
    let number = data.random_key();
    let found = client.get(key(number)).await.map_err(|error| error.to_string())?;
    data.verify(number, found.value.as_deref().unwrap_or_default())
}
