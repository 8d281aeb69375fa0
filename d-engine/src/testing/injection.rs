//! Injects a fault, and ends it again.

use tokio::time::sleep;

use super::{Cluster, Fault, FaultKind, TestError, schedule};

/// Seeded fault schedules.
impl Cluster {
    /// Returns the first `count` faults that this cluster's seed generates for its current nodes.
    pub fn faults(&self, count: usize) -> Vec<Fault> {
        schedule(self.seed(), &self.ids(), count)
    }

    /// Injects a fault, waits for its duration, and then undoes it.
    ///
    /// When this returns, the affected nodes are running again and the network is healed, but the cluster may not be serving requests yet.
    /// Use [`wait_until_ready`](Cluster::wait_until_ready) to wait for that.
    ///
    /// # Errors
    /// Fails if a node cannot be killed, restarted or replaced. A failed snapshot or leadership transfer is not an error.
    pub async fn inject(&self, fault: &Fault) -> Result<(), TestError> {
        tracing::info!(?fault, "injecting a fault");
        match fault.kind {
            FaultKind::Kill(node) => {
                self.kill(node).await?;
                sleep(fault.lasts).await;
                self.restart(node).await?;
            }
            FaultKind::KillAll => {
                for node in self.nodes() {
                    self.kill(node.id()).await?;
                }
                sleep(fault.lasts).await;
                for node in self.ids() {
                    self.restart(node).await?;
                }
            }
            FaultKind::Isolate(node) => self.isolate(node),
            FaultKind::Mute(node) => self.router.cut(self.pairs().filter(|(from, _)| *from == node)),
            FaultKind::Deaf(node) => self.router.cut(self.pairs().filter(|(_, to)| *to == node)),
            FaultKind::Weather { loss_percent, delay_max } => self.degrade_network(loss_percent, delay_max),
            FaultKind::Snapshot(node) => {
                if let Err(error) = self.snapshot(node).await {
                    tracing::info!(%error, "failed to take a snapshot");
                }
            }
            FaultKind::Transfer(node) => {
                if let Err(error) = self.any().transfer_leadership(node).await {
                    tracing::info!(%error, "failed to transfer leadership");
                }
            }
            FaultKind::Wipe(node) => {
                self.wipe(node).await?;
            }
        }
        if let FaultKind::Isolate(_) | FaultKind::Mute(_) | FaultKind::Deaf(_) | FaultKind::Weather { .. } = fault.kind
        {
            sleep(fault.lasts).await;
        }
        self.heal();
        Ok(())
    }
}
