//! Compares the leader's state with the other replicas before it becomes a base. A wrong base spoils every later point.

use d_engine::ClientError;
use d_engine::cluster::{CheckReport, CheckVerdict, ClusterView};
use tokio::time::{Instant, sleep};

use crate::BackupError;
use crate::member::{Member, SLOW, TICK};

/// A node shares its view of the cluster for a second, so a view may predate the check for this many ticks.
const STALE_VIEW_TICKS: u32 = 15;

/// Why a state may be uploaded.
pub(crate) enum Checked {
    /// Another replica has the same state.
    Confirmed,
    /// The cluster has no other replica.
    OnlyCopy,
    /// No comparison was possible, for this reason. Such a base is still better than none.
    Impossible(String),
}

impl Member<'_> {
    /// Fails if there is evidence that this node's state may be wrong. Call it after the snapshot has been taken.
    pub(crate) async fn check_state(&self) -> Result<Checked, BackupError> {
        if self.node.status().members.len() < 2 {
            return Ok(Checked::OnlyCopy);
        }
        let check = match self.node.config().repair.check_interval_ms {
            0 => Err("repair.check_interval_ms is 0".to_owned()),
            _ => self.node.verify().await.map_err(|error| error.to_string()),
        };
        let own = self.node.report();
        if own.status.has_failed() || !own.status.is_leader() {
            return Err(ClientError::unavailable("the node is no longer the leader").into());
        }
        let objection = match &check {
            Ok(check) if check.verdict == CheckVerdict::Diverged && check.differing.contains(&own.status.node) => {
                Some(check)
            }
            // A dispute lasts until another check settles it.
            _ => check.as_ref().ok().or(own.check.as_ref()).filter(|check| check.verdict.is_dispute()),
        };
        if let Some(check) = objection {
            // Every attempt has all replicas hash their state.
            let mut state = self.state();
            let retry_at = Instant::now().checked_add(self.options.interval.saturating_mul(SLOW));
            state.next_snapshot = state.next_snapshot.max(retry_at);
            return Err(
                ClientError::unavailable(format!("no base is taken of a state that may be wrong: {check}")).into()
            );
        }
        Ok(match check {
            Ok(check) if self.is_confirmed_by(&check).await => Checked::Confirmed,
            Ok(check) => Checked::Impossible(check.to_string()),
            Err(why) => Checked::Impossible(why),
        })
    }

    /// Whether a check that has not objected to this node's state has also confirmed it.
    async fn is_confirmed_by(&self, check: &CheckReport) -> bool {
        if check.unchecked.contains(&self.node.id()) {
            return false;
        }
        if check.unchecked.is_empty() || check.verdict == CheckVerdict::Diverged {
            return true;
        }
        // The replicas that were compared agree, but that proves nothing if one is a copy of the other.
        for _ in 0..STALE_VIEW_TICKS {
            if independent_replicas(&*self.node.cluster_view().await, check) > 1 {
                return true;
            }
            sleep(TICK).await;
        }
        false
    }
}

/// Counts the replicas that the check has compared, without unconfirmed copies.
fn independent_replicas(view: &ClusterView, check: &CheckReport) -> usize {
    let reports = view.nodes.iter().filter(|node| node.counts).flat_map(|node| &node.report);
    let digests =
        reports.filter(|report| !check.unchecked.contains(&report.status.node)).flat_map(|report| &report.digest);
    digests.filter(|digest| digest.index >= check.index && digest.copied_from.is_none()).count()
}
