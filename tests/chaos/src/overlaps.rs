//! Overlapping faults: the second begins before the first has ended. Meanwhile there may be no quorum.

use std::time::{Duration, Instant};

use d_engine_net::Operation;
use tokio::time::sleep;

use crate::faults::{Cluster, POLL_INTERVAL};
use crate::network::{Cuts, Id};
use crate::schedule::Kind;

/// How long to wait for the election of another leader; there may be no quorum for one.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(6);

impl Cluster {
    /// Injects both faults and reverts them. False if the second did not apply, as without another leader.
    pub(crate) async fn overlap(&mut self, kind: Kind, node: Id, lasts: Duration) -> Result<bool, String> {
        match kind {
            Kind::CutAndKill => self.cut_and_kill(node, lasts).await,
            Kind::CutAndPause => self.cut_and_pause(node, lasts).await,
            Kind::KillSuccessor => self.kill_successor(lasts).await,
            Kind::PauseSuccessor => self.pause_successor(lasts).await,
            Kind::KillInSnapshot => self.kill_in_snapshot(node, lasts).await,
            Kind::KillInTransfer => self.kill_in_transfer(node, lasts).await,
            other => Err(format!("{other:?} is no overlap of faults")),
        }
    }

    /// The node after `node`.
    pub(crate) fn next(&self, node: Id) -> Id {
        let ids = self.nodes.ids();
        ids.iter().copied().find(|id| *id > node).or(ids.first().copied()).unwrap_or(node)
    }

    /// Both directions between a node and all others.
    pub(crate) fn around(&self, node: Id) -> Cuts {
        let others = self.nodes.ids().into_iter().filter(|id| *id != node);
        others.flat_map(|other| [(node, other), (other, node)]).collect()
    }

    /// The network heals before the killed node is restarted.
    async fn cut_and_kill(&mut self, node: Id, lasts: Duration) -> Result<bool, String> {
        let second = self.next(node);
        self.network.cut(self.around(node));
        sleep(lasts / 2).await;
        self.nodes.processes.kill(second)?;
        sleep(lasts / 2).await;
        self.network.cut(Cuts::new());
        sleep(lasts / 4).await;
        self.nodes.start(second, false, &self.network)?;
        Ok(true)
    }

    /// The paused node continues before the network heals.
    async fn cut_and_pause(&mut self, node: Id, lasts: Duration) -> Result<bool, String> {
        let second = self.next(node);
        self.nodes.processes.pause(second, true)?;
        sleep(lasts / 2).await;
        self.network.cut(self.around(node));
        sleep(lasts / 2).await;
        self.nodes.processes.pause(second, false)?;
        sleep(lasts / 2).await;
        self.network.cut(Cuts::new());
        Ok(true)
    }

    /// Kills the leader and then its successor; the old leader is restarted first.
    async fn kill_successor(&mut self, lasts: Duration) -> Result<bool, String> {
        let Some((old, _)) = self.leader().await else { return Ok(false) };
        self.nodes.processes.kill(old)?;
        let successor = self.successor(old).await;
        if let Some(new) = successor {
            self.nodes.processes.kill(new)?;
            sleep(lasts).await;
        }
        self.nodes.start(old, false, &self.network)?;
        sleep(lasts / 4).await;
        self.start_all()?;
        Ok(successor.is_some())
    }

    /// Isolates the leader and pauses its successor while the old leader is reconnected.
    async fn pause_successor(&mut self, lasts: Duration) -> Result<bool, String> {
        let Some((old, _)) = self.leader().await else { return Ok(false) };
        self.network.cut(self.around(old));
        let successor = self.successor(old).await;
        if let Some(new) = successor {
            self.nodes.processes.pause(new, true)?;
            sleep(lasts / 2).await;
            self.network.cut(Cuts::new());
            sleep(lasts / 2).await;
            self.nodes.processes.pause(new, false)?;
        }
        self.network.cut(Cuts::new());
        Ok(successor.is_some())
    }

    /// The next leader, once one is elected.
    async fn successor(&self, old: Id) -> Option<Id> {
        let started = Instant::now();
        while started.elapsed() < ELECTION_TIMEOUT {
            match self.leader().await {
                Some((leader, _)) if leader != old => return Some(leader),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        None
    }

    async fn kill_in_snapshot(&mut self, node: Id, lasts: Duration) -> Result<bool, String> {
        let (client, address) = (self.client.clone(), self.nodes.address(node).to_owned());
        let asked = tokio::spawn(async move { client.make_snapshot_of(&address).await });
        self.kill_within(node, lasts).await?;
        asked.abort();
        Ok(true)
    }

    async fn kill_in_transfer(&mut self, node: Id, lasts: Duration) -> Result<bool, String> {
        let client = self.client.clone();
        let asked = tokio::spawn(async move { client.operate(Operation::Transfer { to: node }).await });
        self.kill_within(node, lasts).await?;
        asked.abort();
        Ok(true)
    }

    /// Kills a node after a 32nd of the fault's duration, and restarts it.
    pub(crate) async fn kill_within(&mut self, node: Id, lasts: Duration) -> Result<(), String> {
        sleep(lasts / 32).await;
        self.nodes.processes.kill(node)?;
        sleep(lasts / 2).await;
        self.nodes.start(node, false, &self.network)
    }
}
