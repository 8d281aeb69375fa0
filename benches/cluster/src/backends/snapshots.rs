//! Raft snapshots on request, so that every run includes the same number of them.

use d_engine::{Client, ClientOptions};
use d_engine_harness::processes::LocalCluster;
use three_nodes::Result;
use tokio::task::JoinSet;

use super::{BACKGROUND_TIMEOUT, Measured};
use crate::repeat::Completed;

/// The snapshots that are in progress.
#[derive(Default)]
pub(super) struct Snapshots(JoinSet<std::result::Result<(), d_engine::ClientError>>);

impl Snapshots {
    /// Takes a snapshot on every node, and returns their total CPU time in seconds.
    pub(super) async fn cpu_seconds(nodes: &LocalCluster) -> Result<f64> {
        let take = Completed::timed(async { Self::start(nodes)?.finish().await.map(|()| 1) });
        Ok(Measured::writes(nodes, take).await?.cpu_us / 1e6)
    }

    /// Starts a snapshot on every node.
    pub(super) fn start(nodes: &LocalCluster) -> Result<Self> {
        let client = Client::with_options(nodes.addresses(), ClientOptions::default().timeout(BACKGROUND_TIMEOUT))?;
        let requests = nodes.addresses().into_iter().map(|address| {
            let client = client.clone();
            async move { client.make_snapshot_of(&address).await.map(drop) }
        });
        Ok(Self(requests.collect()))
    }

    pub(super) async fn finish(self) -> Result<()> {
        Ok(self.0.join_all().await.into_iter().try_for_each(|taken| taken)?)
    }
}
