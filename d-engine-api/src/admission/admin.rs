//! Admission of status requests, cluster operations and snapshot transfers. Each method fails with `Rejected` if the caller lacks the
//! permission, and otherwise like the [`NodeService`](crate::NodeService) method that it calls.

use d_engine_core::command::{AccessError, AccessNeed};

use super::{Caller, Forward};
use crate::{Inspection, NodeReport, Operated, Operation, Result, SnapshotAnswer, SnapshotOffer, SnapshotSource};

impl Caller {
    /// Returns the node's report. With `confirmed`, the node must be the leader, and a quorum confirms its status.
    pub async fn report(&self, confirmed: bool) -> Result<NodeReport> {
        self.check_locally(&[]).await?;
        self.node().check_caller().await?;
        let confirmed = if confirmed { Some(self.node().confirmed_status().await?) } else { None };
        let mut report = self.node().report();
        report.status = confirmed.unwrap_or(report.status);
        Ok(report)
    }

    /// Inspects the node's host and its connections to the other members.
    pub async fn inspect(&self, only_clocks: bool) -> Result<Inspection> {
        self.check_locally(&[AccessNeed::Monitor]).await?;
        self.node().inspect(only_clocks).await
    }

    /// Changes the membership, transfers leadership or takes a snapshot.
    pub async fn operate(&self, operation: Operation, forward: Forward) -> Result<Operated> {
        match operation {
            Operation::MakeSnapshot => self.check_locally(&[AccessNeed::Admin]).await?,
            _ => self.check(&[AccessNeed::Admin]).await?,
        }
        self.node().operate(operation, forward == Forward::Never).await
    }

    /// Takes a snapshot for the caller to download.
    pub async fn fetch_snapshot(&self, local: bool) -> Result<Box<dyn SnapshotSource>> {
        self.check_download().await?;
        let snapshot = self.node().fetch_snapshot(local).await?;
        // The snapshot may include a change of the access settings.
        self.check_download().await?;
        Ok(snapshot)
    }

    /// Checks that the caller may download a snapshot, in any format.
    pub async fn check_download(&self) -> Result<()> {
        self.check_locally(&[AccessNeed::Backup]).await
    }

    /// Accepts or refuses a snapshot from the leader.
    pub async fn take_snapshot(&self, offer: SnapshotOffer) -> Result<SnapshotAnswer, String> {
        if self.is_checked() {
            return Err(self.refuse(AccessError::NodesOnly).to_string());
        }
        self.node().take_snapshot(offer).await
    }
}
