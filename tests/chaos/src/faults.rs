//! Injects faults and reverts them.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use d_engine_net::{Client, ClientError, Digest, NodeStatus, Operation};
use fastrand::Rng;
use tokio::time::{sleep, timeout};

use crate::availability::Availability;
use crate::network::{Cuts, Id, Network};
use crate::nodes::{LOOPBACK_IP, LOOPBACK_NAME, Nodes};
use crate::schedule::{Fault, Kind, Target};

/// How long the cluster may take to serve again, or a replica to catch up, after all faults have ended. Generous, because the
/// machine may be busy.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may take to hand over and to end.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a slow name lookup takes.
const SLOW_LOOKUP: Duration = Duration::from_millis(1500);
/// The minimum duration of a fault during which availability is checked: several election timeouts.
const HOLD_MIN: Duration = Duration::from_secs(3);
/// An estimate of how many large entries can still reach a paused node.
const BUFFERED_ENTRIES_MAX: u64 = 500;

pub(crate) struct Cluster {
    pub(crate) nodes: Nodes,
    pub(crate) network: Network,
    pub(crate) client: Client,
    /// If set, availability is checked during each fault.
    pub(crate) availability: Option<Availability>,
}

impl Cluster {
    /// Starts no node.
    pub(crate) fn new(nodes: Nodes, network: Network) -> Result<Self, String> {
        let client = nodes.caller().client_without_session(&nodes.addresses(), Duration::from_secs(5))?;
        Ok(Self { nodes, network, client, availability: None })
    }

    pub(crate) fn start_all(&mut self) -> Result<(), String> {
        self.nodes.ids().into_iter().try_for_each(|id| self.nodes.start(id, false, &self.network))
    }

    pub(crate) fn kill_all(&mut self) -> Result<(), String> {
        self.nodes.ids().into_iter().try_for_each(|id| self.nodes.processes.kill(id))
    }

    pub(crate) async fn statuses(&self) -> Vec<(Id, Result<NodeStatus, String>)> {
        let mut statuses = Vec::new();
        for id in self.nodes.ids() {
            let asked = timeout(Duration::from_secs(1), self.client.status_of(self.nodes.address(id))).await;
            statuses.push((
                id,
                asked.map_or_else(|late| Err(late.to_string()), |status| status.map_err(|error| error.to_string())),
            ));
        }
        statuses
    }

    pub(crate) async fn leader(&self) -> Option<(Id, NodeStatus)> {
        let leaders = self.statuses().await.into_iter().filter_map(|(id, status)| Some((id, status.ok()?)));
        leaders.filter(|(_, status)| status.role == "leader").max_by_key(|(_, status)| status.term)
    }

    /// Injects a fault and reverts it. False if the cluster refused what the operator asked for.
    pub(crate) async fn inject(&mut self, fault: &Fault) -> Result<bool, String> {
        self.connect_probes().await?;
        let node = match fault.target {
            Target::Node(id) => id,
            Target::Leader => self.leader().await.map_or(1, |(id, _)| id),
            Target::Follower => self.next(self.leader().await.map_or(1, |(id, _)| id)),
        };
        let lasts = Duration::from_millis(fault.lasts_ms);
        let others: Vec<Id> = self.nodes.ids().into_iter().filter(|id| *id != node).collect();
        let from = || others.iter().map(|other| (node, *other));
        let to = || others.iter().map(|other| (*other, node));
        let ok = match fault.kind {
            Kind::Kill => {
                self.nodes.processes.kill(node)?;
                self.hold(lasts).await?;
                self.nodes.start(node, false, &self.network)?;
                true
            }
            Kind::KillAll => {
                self.kill_all()?;
                sleep(lasts / 4).await;
                self.start_all()?;
                true
            }
            Kind::Pause => {
                self.nodes.processes.pause(node, true)?;
                self.hold(lasts).await?;
                self.nodes.processes.pause(node, false)?;
                true
            }
            Kind::Isolate => self.cut(self.around(node), lasts).await?,
            Kind::Mute => self.cut(from().collect(), lasts).await?,
            Kind::Deaf => self.cut(to().collect(), lasts).await?,
            Kind::Cut => {
                self.cut(others.iter().take(1).flat_map(|o| [(node, *o), (*o, node)]).collect(), lasts).await?
            }
            Kind::Transfer => self.client.operate(Operation::Transfer { to: node }).await.is_ok(),
            Kind::Snapshot => self.client.make_snapshot_of(self.nodes.address(node)).await.is_ok(),
            Kind::Replace => self.replace(node, false).await?,
            Kind::Readd => self.replace(node, true).await?,
            Kind::KillInReplace => {
                self.replace_and_kill(node, lasts).await?;
                true
            }
            Kind::Descriptors => {
                self.nodes.starve(node, true)?;
                // Long enough for the log to need another file.
                sleep(lasts * 2).await;
                self.nodes.starve(node, false)?;
                true
            }
            Kind::Elsewhere => self.restart_elsewhere(vec![node], LOOPBACK_IP, lasts).await?,
            Kind::AllElsewhere => self.restart_elsewhere(self.nodes.ids(), LOOPBACK_IP, lasts).await?,
            Kind::SlowNames => self.restart_with_slow_names(lasts).await?,
            Kind::SlowDisk => self.slow_disks(vec![node], lasts).await?,
            Kind::SlowDisks => self.slow_disks(self.nodes.ids(), lasts).await?,
            Kind::StalledDisk => self.stall_disk(node, lasts).await?,
            Kind::Narrow => self.narrow_links(node, lasts).await?,
            Kind::Empty => self.lose_volume(node, lasts).await?,
            Kind::Lag => self.lag(node).await?,
            // The seed decides the duration, and so the damage too.
            kind if kind.is_damage() => self.damage(kind, node, &mut Rng::with_seed(fault.lasts_ms)).await?,
            kind => self.overlap(kind, node, lasts).await?,
        };
        sleep(Duration::from_millis(fault.rest_ms)).await;
        self.nodes.check()?;
        self.nodes.check_logs()?;
        Ok(ok)
    }

    /// If availability is checked, waits until the earlier faults have left no node behind, and connects the probes.
    pub(crate) async fn connect_probes(&mut self) -> Result<(), String> {
        if self.availability.is_some() {
            self.until_caught_up().await?;
        }
        let Some(availability) = &mut self.availability else { return Ok(()) };
        availability.connect().await
    }

    /// Lets a fault that leaves a healthy majority last for at least this long, and checks availability meanwhile.
    pub(crate) async fn hold(&mut self, lasts: Duration) -> Result<(), String> {
        let Some(availability) = &mut self.availability else {
            sleep(lasts).await;
            return Ok(());
        };
        let started = Instant::now();
        while started.elapsed() < HOLD_MIN + lasts {
            availability.check().await?;
        }
        Ok(())
    }

    async fn cut(&mut self, cuts: Cuts, lasts: Duration) -> Result<bool, String> {
        self.network.cut(cuts);
        self.hold(lasts).await?;
        self.network.cut(Cuts::new());
        Ok(true)
    }

    /// Pauses a node until it needs a snapshot, and waits until it has installed one over its old state. False if it
    /// caught up without one.
    async fn lag(&mut self, node: Id) -> Result<bool, String> {
        self.until_caught_up().await?;
        self.nodes.processes.pause(node, true)?;
        let installs = self.nodes.installs(node);
        let (started, mut paused_at) = (Instant::now(), None);
        loop {
            if let Some((id, leader)) = self.leader().await {
                // The node has at most the leader's entries of that time, and those in its socket buffers.
                if leader.purged > *paused_at.get_or_insert(leader.last) + BUFFERED_ENTRIES_MAX {
                    break;
                }
                // A failed snapshot is requested again.
                let _ = self.client.make_snapshot_of(self.nodes.address(id)).await;
            }
            self.nodes.check()?;
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(format!("the leader did not purge its log within {} s", RECOVERY_TIMEOUT.as_secs()));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.nodes.processes.pause(node, false)?;
        self.until_caught_up().await?;
        Ok(self.nodes.installs(node) > installs)
    }

    /// Kills nodes and restarts them at new addresses of `host`. Nothing listens at their old addresses.
    async fn restart_elsewhere(&mut self, nodes: Vec<Id>, host: &str, lasts: Duration) -> Result<bool, String> {
        nodes.iter().try_for_each(|node| self.nodes.processes.kill(*node))?;
        sleep(lasts / 4).await;
        for node in nodes {
            self.nodes.relocate(node, host, &mut self.network).await?;
        }
        self.start_all()?;
        Ok(true)
    }

    /// Restarts all nodes at new addresses that are names, while every name lookup is slow.
    async fn restart_with_slow_names(&mut self, lasts: Duration) -> Result<bool, String> {
        self.nodes.delay_lookups(SLOW_LOOKUP)?;
        self.restart_elsewhere(self.nodes.ids(), LOOPBACK_NAME, lasts).await?;
        let back = self.until_served().await?;
        sleep(lasts).await;
        self.nodes.delay_lookups(Duration::ZERO)?;
        if back < SLOW_LOOKUP {
            return Err(format!(
                "the cluster served after {} ms, sooner than a delayed lookup takes: lookups were not delayed",
                back.as_millis()
            ));
        }
        Ok(true)
    }

    /// Wipes a node and adds it again under the same id, in one membership change or in three.
    ///
    /// All nodes must have caught up before: an entry that only the wiped node and one other hold could otherwise lose its
    /// majority.
    async fn replace(&mut self, node: Id, in_steps: bool) -> Result<bool, String> {
        self.until_caught_up().await?;
        if in_steps && !self.ask(Operation::Remove { node }).await? {
            return Ok(false);
        }
        self.wipe(node)?;
        let address = self.nodes.processes.advertised(node).to_owned();
        let add = match in_steps {
            true => Operation::AddLearner { node, address, promote: false },
            false => self.replacement(node),
        };
        // The leader promotes it by itself, but may have lost leadership meanwhile.
        self.ask_until_done(add).await?;
        self.ask_until_done(Operation::Promote { node }).await?;
        Ok(true)
    }

    /// Replaces a node in one change and kills it twice while it catches up. If it is killed before it has stored anything, its
    /// next start makes another empty directory, so it is replaced again.
    async fn replace_and_kill(&mut self, node: Id, lasts: Duration) -> Result<(), String> {
        self.until_caught_up().await?;
        self.wipe(node)?;
        for part in [16, 4] {
            self.ask_until_done(self.replacement(node)).await?;
            sleep(lasts / part).await;
            self.nodes.processes.kill(node)?;
            self.nodes.start(node, true, &self.network)?;
        }
        self.replace_empty(node).await
    }

    /// Makes an empty node a voter in place of the member with its id.
    pub(crate) async fn replace_empty(&mut self, node: Id) -> Result<(), String> {
        self.ask_until_done(self.replacement(node)).await?;
        self.ask_until_done(Operation::Promote { node }).await
    }

    pub(crate) fn replacement(&self, node: Id) -> Operation {
        Operation::Replace { old: node, node, address: self.nodes.processes.advertised(node).to_owned(), promote: true }
    }

    /// Restarts a node with an empty directory; it waits to be added.
    pub(crate) fn wipe(&mut self, node: Id) -> Result<(), String> {
        self.nodes.processes.wipe(node)?;
        self.nodes.start(node, true, &self.network)
    }

    /// Asks for a change of the membership, again if the outcome is unknown. False if it is refused.
    async fn ask(&mut self, operation: Operation) -> Result<bool, String> {
        let started = Instant::now();
        loop {
            match self.client.operate(operation.clone()).await {
                Ok(_) => return Ok(true),
                Err(ClientError::Rejected { .. }) => return Ok(false),
                Err(error) => self.retry(&operation, started, &error).await?,
            }
        }
    }

    /// Asks for a change of the membership until it is made.
    async fn ask_until_done(&mut self, operation: Operation) -> Result<(), String> {
        let started = Instant::now();
        while let Err(error) = self.client.operate(operation.clone()).await {
            self.retry(&operation, started, &error).await?;
        }
        Ok(())
    }

    async fn retry(&mut self, operation: &Operation, started: Instant, error: &ClientError) -> Result<(), String> {
        self.nodes.check()?;
        if started.elapsed() > RECOVERY_TIMEOUT {
            return Err(format!("not done within {} s: {operation:?}: {error}", RECOVERY_TIMEOUT.as_secs()));
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    /// Heals the network, starts all nodes, and waits until the cluster serves. Returns how long that took.
    pub(crate) async fn until_served(&mut self) -> Result<Duration, String> {
        self.network.cut(Cuts::new());
        self.start_all()?;
        let started = Instant::now();
        loop {
            let error = match self.client.get("settled").await {
                Ok(_) => return Ok(started.elapsed()),
                Err(error) => error,
            };
            self.nodes.check()?;
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(format!("no service within {} s of the last fault: {error}", RECOVERY_TIMEOUT.as_secs()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every node has persisted what the leader had committed at the start of the call. Later commits do not count,
    /// because under load no follower ever has the leader's whole log.
    pub(crate) async fn until_caught_up(&mut self) -> Result<(), String> {
        self.until_served().await?;
        let started = Instant::now();
        let mut goal = None;
        loop {
            if let Some((_, leader)) = self.leader().await {
                let goal = *goal.get_or_insert(leader.commit);
                let statuses = self.statuses().await;
                let has_caught_up = |status: &Result<NodeStatus, String>| {
                    status.as_ref().is_ok_and(|status| status.persisted >= goal && status.failure.is_none())
                };
                if statuses.iter().all(|(_, status)| has_caught_up(status)) {
                    return Ok(());
                }
            }
            self.nodes.check()?;
            if started.elapsed() > RECOVERY_TIMEOUT {
                let statuses = self.statuses().await;
                return Err(format!("not every node caught up within {} s: {statuses:?}", RECOVERY_TIMEOUT.as_secs()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all nodes have applied the same entries, and compares their states. Clients must not write meanwhile.
    pub(crate) async fn compare_digests(&mut self) -> Result<(), String> {
        let started = Instant::now();
        loop {
            let mut digests: Vec<Option<Digest>> = Vec::new();
            for id in self.nodes.ids() {
                let asked = timeout(Duration::from_secs(10), self.client.digest_of(self.nodes.address(id))).await;
                digests.push(asked.ok().and_then(Result::ok));
            }
            let applied: Vec<Option<u64>> = digests.iter().map(|d| d.map(|digest| digest.applied.index)).collect();
            if applied.iter().all(|index| index.is_some() && *index == applied[0]) {
                return all_equal(&digests);
            }
            self.nodes.check()?;
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(format!(
                    "the replicas did not apply the same entries within {} s: {applied:?}",
                    RECOVERY_TIMEOUT.as_secs()
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Copies the directories of all nodes, or with `restore` puts the copies back, which loses acknowledged writes: the checks
    /// must notice.
    pub(crate) fn copy_directories(&mut self, copies: &Path, restore: bool) -> Result<(), String> {
        self.kill_all()?;
        for id in self.nodes.ids() {
            let (data, copy) = (self.nodes.processes.data(id), copies.join(id.to_string()));
            let (from, to) = if restore { (&copy, &data) } else { (&data, &copy) };
            let _ = fs::remove_dir_all(to);
            d_engine_core::directory::copy_dir(from, to)
                .map_err(|error| format!("{} cannot be copied: {error}", from.display()))?;
        }
        self.start_all()
    }
}

fn all_equal(digests: &[Option<Digest>]) -> Result<(), String> {
    let states: Vec<_> = digests.iter().flatten().map(|digest| (digest.digest, digest.revision)).collect();
    if states.iter().all(|state| *state == states[0]) {
        return Ok(());
    }
    Err(format!("replicas that applied the same entries hold different states: {digests:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unequal_digests_are_found() {
        let of = |byte: u8| Some(Digest { digest: [byte; 32], keys: 1, revision: 1, applied: Default::default() });
        assert!(all_equal(&[of(1), of(1), of(1)]).is_ok());
        assert!(all_equal(&[of(1), of(2), of(1)]).unwrap_err().contains("different states"));
    }
}
