//! Puts through the etcd API that remove as much history as they add.
//!
//! The puts run in windows. Like Kubernetes, each window compacts at the revision at which the previous one began, so the store
//! holds one to two windows of history.

use std::ops::Range;

use cluster_bench::servers::Servers;
use three_nodes::Result;
use tokio::task::JoinSet;

use super::client::EtcdClient;
use super::data::Data;
use super::results::Column;
use super::snapshots::Snapshots;
use super::system::Kind;
use super::{CLIENTS, Measured, wait_until_idle};
use crate::repeat::{Completed, Until, repeat};

/// The windows whose history the store holds when a window ends. As many run before the measurement.
const RETAINED_WINDOWS: u64 = 2;
const MEASURED_WINDOWS: u64 = 4;

/// The history that the puts leave behind.
pub(super) struct Retained {
    /// The numbers of the puts.
    pub(super) puts: Range<u64>,
    /// The revision before the first of them. Each put adds one revision.
    pub(super) compacted: i64,
}

pub(super) async fn measure(
    servers: &Servers,
    kind: Kind,
    data: Data,
    puts: u64,
    column: &mut Column<'_>,
) -> Result<(Measured, Retained)> {
    // etcd's database is its snapshot, so it has no such work.
    let takes_snapshots = kind != Kind::Etcd;
    let client = EtcdClient::connect(servers).await?;
    let loaded = client.revision().await?;
    let window_puts = puts.div_ceil(MEASURED_WINDOWS);
    let revision_before = |window: u64| loaded + (window * window_puts).cast_signed();
    let write = |window: u64| {
        let client = client.clone();
        let put = move |number| client.clone().put(data, window * window_puts + number);
        repeat(CLIENTS, Until::Count(window_puts), put)
    };

    client.clone().compact(loaded).await?;
    for window in 0..RETAINED_WINDOWS {
        write(window).await?;
    }
    wait_until_idle(&servers.nodes).await?;
    if takes_snapshots {
        column.add("snapshot on every node, s of CPU", Snapshots::cpu_seconds(&servers.nodes).await?);
    }

    let end = RETAINED_WINDOWS + MEASURED_WINDOWS;
    let run = async {
        // The puts never wait for these, which pace themselves, but the CPU time includes them in full.
        let mut compactions = JoinSet::new();
        let mut snapshots = Snapshots::default();
        let windows = async {
            for window in RETAINED_WINDOWS..end {
                compactions.spawn(client.clone().compact(revision_before(window - 1)));
                if takes_snapshots && window == end - MEASURED_WINDOWS / 2 {
                    snapshots = Snapshots::start(&servers.nodes)?;
                }
                write(window).await?;
            }
            Ok(MEASURED_WINDOWS * window_puts)
        };
        let completed = Completed::timed(windows).await?;
        compactions.join_all().await.into_iter().try_for_each(|compacted| compacted)?;
        snapshots.finish().await.map(|()| completed)
    };
    let measured = Measured::writes(&servers.nodes, run).await?;
    if client.revision().await? != revision_before(end) {
        return Err("the puts did not add one revision each".into());
    }
    let oldest = end - RETAINED_WINDOWS;
    Ok((measured, Retained { puts: oldest * window_puts..end * window_puts, compacted: revision_before(oldest) }))
}
