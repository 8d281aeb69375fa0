//! The clients of a run and the checks of their answers, for one API.

use std::path::Path;

use crate::faults::Cluster;
use crate::report::Report;

/// Clients that call the cluster during each round of faults.
pub(crate) trait Workload {
    /// The rounds that a run needs for all of its checks.
    const ROUNDS_MIN: u64 = 1;

    /// Starts the clients of a round.
    fn start(&mut self) -> Result<(), String>;

    /// Waits until the cluster is in the state in which the faults are to hit it.
    async fn warm_up(&self, _cluster: &mut Cluster) -> Result<(), String> {
        Ok(())
    }

    /// Operations of this round so far.
    fn operations(&self) -> usize;

    /// Stops the clients, and waits for their last answers.
    async fn stop(&mut self) -> Result<(), String>;

    /// Reads all keys once more and checks the round. With violations it writes what the clients saw into `directory`.
    async fn check(&mut self, cluster: &Cluster, directory: &Path, report: &mut Report) -> Result<(), String>;

    /// The last check of a run, which may destroy the cluster.
    async fn finish(&mut self, _cluster: &mut Cluster, _report: &mut Report) -> Result<(), String> {
        Ok(())
    }
}
