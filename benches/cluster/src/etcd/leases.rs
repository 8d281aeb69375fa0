//! The processor time that keep-alives of many leases cost each node.

use std::path::Path;
use std::time::Duration;

use cluster_bench::servers::Servers;
use d_engine_etcd::proto::etcdserverpb::lease_client::LeaseClient;
use d_engine_etcd::proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use three_nodes::Result;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::transport::Channel;

use super::{CLIENTS, Etcd};
use crate::report::{Row, at_most, stated};

/// Keep-alives of each lease.
const RENEWALS: u32 = 2;

pub(super) async fn measure(options: &Etcd, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let servers = Servers::of_d_engine(program, dir).await?;
    let (leases, ttl) = (options.leases, options.ttl);
    let grant = |channel, id: u32| async move {
        LeaseClient::new(channel).lease_grant(LeaseGrantRequest { id: id.into(), ttl: ttl.into() }).await.map(drop)
    };
    servers.prepare(leases, grant).await?;
    let period = Duration::from_secs(ttl.into()) / 3;
    let (before, started) = (servers.nodes.usage(), Instant::now());
    let mut streams = JoinSet::new();
    for (channel, ids) in servers.divide(leases, CLIENTS) {
        // Evenly over the period: bursts would share system calls, which independent clients do not.
        let due = |renewal| ids.iter().map(move |&id| (id, started + period * renewal + period * id / leases));
        streams.spawn(keep_alive(channel, (0..RENEWALS).flat_map(due).collect()));
    }
    let ended = timeout(period * (RENEWALS + 1), streams.join_all()).await;
    ended
        .map_err(|_| "the answers to keep-alives fell behind by a whole period")?
        .into_iter()
        .try_for_each(|done| done)?;
    let (after, seconds) = (servers.nodes.usage(), started.elapsed().as_secs_f64());
    let rate = f64::from(leases) * f64::from(RENEWALS) / seconds;
    let mut rows = vec![stated(&format!("{leases} leases of {ttl} s: keep-alives per second"), rate)];
    let leader = servers.leader().await?.id;
    for ((id, after), before) in after.iter().zip(before.values()) {
        let role = if *id == leader { "leader" } else { "follower" };
        rows.push(at_most(
            &format!("{leases} leases of {ttl} s: % of a core on node {id}, {role}"),
            after.cpu.saturating_sub(before.cpu).as_secs_f64() / seconds * 100.0,
            20.0,
        ));
    }
    Ok(rows)
}

/// Sends each keep-alive when it is due, whether or not earlier ones were answered.
async fn keep_alive(channel: Channel, schedule: Vec<(u32, Instant)>) -> std::result::Result<(), Status> {
    let count = schedule.len();
    let requests = tokio_stream::iter(schedule).then(|(id, due)| async move {
        sleep_until(due).await;
        LeaseKeepAliveRequest { id: id.into() }
    });
    let mut answers =
        LeaseClient::new(channel).lease_keep_alive(requests.chain(tokio_stream::pending())).await?.into_inner();
    for _ in 0..count {
        match answers.message().await? {
            Some(answer) if answer.ttl > 0 => {}
            other => return Err(Status::not_found(format!("a lease was not kept alive: {other:?}"))),
        }
    }
    Ok(())
}
