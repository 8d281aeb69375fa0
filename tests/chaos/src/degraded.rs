//! Faults that leave a node running but of little use: slow and stalled disks, narrow links and lost data.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::faults::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::network::{Cuts, Id};

/// The duration of an fsync on a slow disk. Two in a row outlast the election timeout.
const SLOW_FSYNC: Duration = Duration::from_millis(700);
/// How long a client keeps asking an empty node.
const EMPTY_TIMEOUT: Duration = Duration::from_millis(500);

impl Cluster {
    pub(crate) async fn stall_disk(&mut self, node: Id, lasts: Duration) -> Result<bool, String> {
        self.nodes.delay_fsyncs(&[node], Duration::MAX)?;
        self.hold(lasts).await?;
        self.nodes.delay_fsyncs(&[node], Duration::ZERO)?;
        Ok(true)
    }

    pub(crate) async fn slow_disks(&mut self, nodes: Vec<Id>, lasts: Duration) -> Result<bool, String> {
        self.nodes.delay_fsyncs(&nodes, SLOW_FSYNC)?;
        if nodes == self.nodes.ids() {
            // A grant is a write that changes no key.
            let started = Instant::now();
            if self.client.lease_grant(SLOW_FSYNC).await.is_ok() && started.elapsed() < SLOW_FSYNC {
                return Err("a write took less time than a delayed fsync: fsyncs were not delayed".to_owned());
            }
        }
        self.hold(lasts).await?;
        self.nodes.delay_fsyncs(&nodes, Duration::ZERO)?;
        Ok(true)
    }

    pub(crate) async fn narrow_links(&mut self, node: Id, lasts: Duration) -> Result<bool, String> {
        self.network.narrow(self.around(node));
        if let Some(availability) = &mut self.availability {
            availability.check().await?;
            // The load may exceed the bandwidth. A watch on that node then keeps delivering, but falls ever further behind.
            availability.close_watches();
        }
        self.hold(lasts).await?;
        self.network.narrow(Cuts::new());
        Ok(true)
    }

    /// Restarts a node with an empty directory and unchanged flags, as after the loss of its volume, and replaces it afterwards.
    pub(crate) async fn lose_volume(&mut self, node: Id, lasts: Duration) -> Result<bool, String> {
        self.until_caught_up().await?;
        self.nodes.processes.wipe(node)?;
        self.nodes.start(node, false, &self.network)?;
        let started = Instant::now();
        while let Err(error) = self.client.status_of(self.nodes.address(node)).await {
            self.nodes.check()?;
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(format!("the empty node did not start within {} s: {error}", RECOVERY_TIMEOUT.as_secs()));
            }
            sleep(POLL_INTERVAL).await;
        }
        let client =
            self.nodes.caller().client_without_session(&[self.nodes.address(node).to_owned()], EMPTY_TIMEOUT)?;
        if let Ok(response) = client.get_local("settled").await {
            return Err(format!("the empty node served a read: {response:?}"));
        }
        self.hold(lasts).await?;
        self.replace_empty(node).await?;
        Ok(true)
    }

    /// Holds back every response to clients while the probes run, which all of them must notice.
    pub(crate) async fn sabotage_availability(&mut self) -> Result<(), String> {
        self.connect_probes().await?;
        self.network.cut(self.nodes.ids().into_iter().map(|node| (node, 0)).collect());
        self.hold(Duration::ZERO).await
    }
}
