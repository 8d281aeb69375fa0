//! Drives a world, either for a whole seeded run or step by step for a scenario.

use std::time::Duration;

use d_engine_core::{Entry, LogId};

use super::clients::Outcome;
use super::losses::Loss;
use super::node::{MILLION, Node, glance};
use super::run::Options;
use super::schedule::Scheduled;
use super::trace::What;
use super::world::{Filter, World};
use super::{Breach, Summary, Violation};
use crate::{Change, Input, Lineage, Message, NodeId, Role, Status};

/// The result of a scripted step. A violation ends the scenario.
type Result<T> = std::result::Result<T, Box<Violation>>;

/// The virtual time within which a cluster without faults must converge and serve again.
pub(super) const SETTLE_LIMIT: Duration = Duration::from_secs(60);

impl World {
    /// A world of `nodes` nodes without faults, for a scripted scenario. Formation starts with the first step.
    pub fn calm(seed: u64, nodes: u64) -> Self {
        Self::new(seed, Options { nodes: Some(nodes), fault_permille: 0, ..Options::default() })
    }

    /// Runs a seed for `steps` with faults, and then lets the cluster settle if `settles` is set.
    pub(super) fn run(&mut self, steps: u64, settles: bool) -> Result<Summary> {
        self.begin_trouble();
        while self.has_trouble_left(steps) {
            self.step().map_err(|breach| self.violation(breach))?;
        }
        let stopped_at = self.now;
        if settles {
            self.settle()?;
        }
        let mut summary = self.summary();
        summary.settled_after = Duration::from_micros(self.now - stopped_at);
        Ok(summary)
    }

    fn has_trouble_left(&self, steps: u64) -> bool {
        match self.options.until {
            Some(until) => self.next_at().is_some_and(|at| Duration::from_micros(at) <= until),
            None => self.steps < steps,
        }
    }

    /// Stops all faults, and requires the cluster to recover: one leader, equal logs, everything applied, and writes
    /// and reads served.
    ///
    /// # Errors
    /// The cluster does not converge or serve within a minute of virtual time, or another law is violated.
    pub fn settle(&mut self) -> Result<()> {
        self.end_faults().map_err(|breach| self.violation(breach))?;
        self.demand("Convergence", SETTLE_LIMIT, Self::has_converged)?;
        for node in self.members() {
            if self.node(node).loss.is_none() {
                self.demand_service(node)?;
            }
        }
        self.demand_progress_on_slow_disks()?;
        self.demand("Convergence", SETTLE_LIMIT, Self::has_converged)?;
        if self.all_answered().is_err() {
            // A node without a leader rejects its pending reads within a few election timeouts.
            let slowest = self.nodes.iter().map(|node| node.config.election_timeout_max).max();
            self.run_for(slowest.unwrap_or_default() * 5)?;
        }
        let checked = self.checks.whole_logs(&self.nodes).and_then(|()| self.all_answered());
        checked.map_err(|breach| self.violation(breach))
    }

    fn all_answered(&self) -> std::result::Result<(), Breach> {
        // A permanently lost node need not respond.
        self.clients.all_answered(|node, life| self.node(node).life == life && self.node(node).loss.is_none())
    }

    fn end_faults(&mut self) -> std::result::Result<(), Breach> {
        self.is_settling = true;
        self.faults_until = Some(self.now);
        self.trace.note(0, What::Settling, &[]);
        self.profile.stop_faults();
        self.extremes.stop_faults();
        self.silent_until = 0;
        self.network.heal();
        self.filter = None;
        for node in 1..=self.size() {
            self.node_mut(node).crash_after = None;
            if self.role(node) == Some(Role::Failed) || self.node(node).disk.has_failed() {
                self.crash_node(node, None)?;
            }
            self.wake_up(node)?;
            self.unstall(node)?;
            self.start(node)?;
        }
        Ok(())
    }

    /// Runs until `holds` returns true.
    ///
    /// # Errors
    /// That takes longer than `limit`, which violates the law named `what`, or another law is violated.
    pub fn demand(&mut self, what: &'static str, limit: Duration, holds: impl Fn(&Self) -> bool) -> Result<()> {
        if self.run_until(limit, |world| holds(world))? {
            return Ok(());
        }
        Err(self.violation(self.standstill(what, limit.as_secs())))
    }

    /// Requires a write at the leader and a read at `node` to succeed. Clients retry rejected requests.
    fn demand_service(&mut self, node: NodeId) -> Result<()> {
        let deadline = self.now + SETTLE_LIMIT.as_micros() as u64;
        let (mut write, mut read, mut asked) = (None, None, None);
        while self.now < deadline {
            let is_open = |world: &Self, id: Option<u64>| {
                id.is_some_and(|id| matches!(world.outcome(id), Outcome::Unknown | Outcome::Accepted(_)))
            };
            let is_done =
                |world: &Self, id: Option<u64>| id.is_some_and(|id| matches!(world.outcome(id), Outcome::Done(_)));
            if is_done(self, write) && is_done(self, read) {
                return Ok(());
            }
            // The client of a deposed leader may never get a response.
            if !(is_open(self, write) && asked == self.leader() || is_done(self, write)) {
                asked = self.leader();
                write = asked.map(|leader| self.propose(leader)).transpose()?;
            }
            if !is_open(self, read) && !is_done(self, read) {
                read = Some(self.read(node)?);
            }
            self.run_for(Duration::from_millis(10))?;
        }
        let mut breach = self.standstill("Service", SETTLE_LIMIT.as_secs());
        breach.detail.push_str(&format!("; node {node} was asked for write {write:?} and read {read:?}"));
        Err(self.violation(breach))
    }

    /// Nodes whose data directories are members of the newest committed configuration.
    pub fn members(&self) -> Vec<NodeId> {
        let Some(membership) = self.checks.configurations.newest() else { return (1..=self.size()).collect() };
        let is_member = |node: &&Node| {
            membership.member(node.id).is_some_and(|member| node.incarnation() == Some(member.incarnation))
        };
        self.nodes.iter().filter(is_member).map(|node| node.id).collect()
    }

    /// One leader, all logs of members equal, everything applied, and no membership change or repair in progress.
    fn has_converged(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        if self.nodes.iter().any(|node| node.repair.is_some() && node.loss.is_none()) {
            return false;
        }
        let members = self.members();
        if !members.contains(&leader) || self.checks.configurations.newest().is_some_and(|newest| newest.is_joint()) {
            return false;
        }
        // A leader whose disk is lost remains the leader until it has something to write.
        let is_healthy = |node: &&Node| members.contains(&node.id) && node.loss.is_none();
        let healthy: Vec<_> = self.nodes.iter().filter(is_healthy).collect();
        let last = healthy.iter().map(|node| node.disk.durable.last()).max().unwrap_or_default();
        let applied = |node: &Node| node.machine.applied;
        healthy.iter().all(|node| {
            let Some(driver) = &node.driver else { return false };
            let glance = glance(driver);
            node.is_idle()
                && !node.disk.is_in_doubt
                && (glance.role == Role::Leader) == (node.id == leader)
                && node.disk.durable.last() == last
                && applied(node) == last.index
                && glance.applied == last.index
        })
    }

    /// Runs for `time` of virtual time.
    ///
    /// # Errors
    /// A law is violated.
    pub fn run_for(&mut self, time: Duration) -> Result<()> {
        self.run_until(time, |_| false).map(|_| ())
    }

    /// Runs until `holds` returns true, for at most `limit` of virtual time. Returns whether it did.
    ///
    /// # Errors
    /// A law is violated.
    pub fn run_until(&mut self, limit: Duration, mut holds: impl FnMut(&Self) -> bool) -> Result<bool> {
        let end = self.now + limit.as_micros() as u64;
        loop {
            if holds(self) {
                return Ok(true);
            }
            if self.next_at().is_none_or(|at| at > end) {
                self.now = end;
                return Ok(false);
            }
            self.step().map_err(|breach| self.violation(breach))?;
        }
    }

    /// Takes `count` steps.
    ///
    /// # Errors
    /// A law is violated.
    pub fn run_steps(&mut self, count: u64) -> Result<()> {
        for _ in 0..count {
            self.step().map_err(|breach| self.violation(breach))?;
        }
        Ok(())
    }

    /// Number of nodes.
    pub fn size(&self) -> u64 {
        self.nodes.len() as u64
    }

    /// Proposes a command at `node`, and returns the request id.
    ///
    /// # Errors
    /// A law is violated.
    pub fn propose(&mut self, node: NodeId) -> Result<u64> {
        self.request_write(node).map_err(|breach| self.violation(breach))
    }

    /// Sends a read to `node`, and returns the request id.
    ///
    /// # Errors
    /// A law is violated.
    pub fn read(&mut self, node: NodeId) -> Result<u64> {
        self.request_read(node).map_err(|breach| self.violation(breach))
    }

    /// Requests a membership change at `node`, and returns the request id.
    ///
    /// # Errors
    /// A law is violated.
    pub fn change(&mut self, node: NodeId, change: Change) -> Result<u64> {
        self.request_change(node, None, change).map_err(|breach| self.violation(breach))
    }

    /// Asks `node` to transfer leadership to `to`, and returns the request id.
    ///
    /// # Errors
    /// A law is violated.
    pub fn transfer(&mut self, node: NodeId, to: NodeId) -> Result<u64> {
        self.request_transfer(node, to).map_err(|breach| self.violation(breach))
    }

    /// Starts a new node with an empty disk, which waits to be added. Returns its id.
    ///
    /// # Errors
    /// A law is violated.
    pub fn join(&mut self) -> Result<NodeId> {
        self.found_node().map_err(|breach| self.violation(breach))
    }

    /// The incarnation of a node, or `None` until it is durable.
    pub fn incarnation(&self, node: NodeId) -> Option<u128> {
        self.node(node).incarnation()
    }

    /// Starts a snapshot of the node's state machine.
    ///
    /// # Errors
    /// A law is violated.
    pub fn make_snapshot(&mut self, node: NodeId) -> Result<()> {
        self.begin_snapshot(node).map_err(|breach| self.violation(breach))
    }

    /// The last entry in the node's newest snapshot.
    pub fn snapshot(&self, node: NodeId) -> Option<LogId> {
        self.node(node).shelf.newest.as_ref().map(|snapshot| snapshot.at)
    }

    /// Whether the node has received a snapshot whose installation is not complete.
    pub fn is_receiving(&self, node: NodeId) -> bool {
        self.node(node).shelf.marked.is_some()
    }

    /// The purge boundary of the log on the node's disk.
    pub fn purged(&self, node: NodeId) -> LogId {
        self.node(node).disk.durable.purged()
    }

    /// What the client of request `id` knows.
    pub fn outcome(&self, id: u64) -> Outcome {
        self.clients.outcome(id)
    }

    /// Cuts a node's power. `survive` of its unsynced steps reach the disk, or a random number if it is `None`. Each
    /// write has four steps: hard state, purge, truncation and append.
    ///
    /// # Errors
    /// A law is violated.
    pub fn crash(&mut self, node: NodeId, survive: Option<usize>) -> Result<()> {
        self.crash_node(node, survive).map_err(|breach| self.violation(breach))
    }

    /// Kills a node permanently. The others must continue without it.
    ///
    /// # Errors
    /// A law is violated.
    pub fn lose_for_good(&mut self, node: NodeId) -> Result<()> {
        self.node_mut(node).loss = Some(Loss::Dead);
        self.crash(node, None)
    }

    /// Fills the node's disk permanently.
    pub fn fill_disk_for_good(&mut self, node: NodeId) {
        self.node_mut(node).loss = Some(Loss::Full);
        self.keep_lost(node);
    }

    /// Starts a stopped node from the contents of its disk.
    ///
    /// # Errors
    /// The node refuses to start, or another law is violated.
    pub fn restart(&mut self, node: NodeId) -> Result<()> {
        self.start(node).map_err(|breach| self.violation(breach))
    }

    /// A node that is down loses its disk.
    pub fn wipe(&mut self, node: NodeId) {
        assert!(self.node(node).driver.is_none(), "only a node that is down can be wiped");
        self.trace.note(node, What::Wiped, &[]);
        let node = &mut self.nodes[node as usize - 1];
        let disk = std::mem::take(&mut node.disk);
        if let Some(identity) = disk.hard_state.and_then(|state| state.identity) {
            self.checks.configurations.bury(identity.incarnation, disk.durable);
        }
        (node.machine, node.shelf, node.damaged, node.repair) = Default::default();
        node.lineage = Lineage::default();
        node.ahead = None;
        node.copy = None;
    }

    /// Pauses a node until [`World::resume`].
    pub fn pause(&mut self, node: NodeId) {
        self.node_mut(node).is_paused = true;
    }

    /// Resumes a paused node.
    ///
    /// # Errors
    /// A law is violated.
    pub fn resume(&mut self, node: NodeId) -> Result<()> {
        self.wake_up(node).map_err(|breach| self.violation(breach))
    }

    /// Stalls the node's disk until [`World::release_disk`].
    pub fn stall_disk(&mut self, node: NodeId) {
        self.node_mut(node).disk.stalled = true;
    }

    /// Resumes a stalled disk.
    ///
    /// # Errors
    /// A law is violated.
    pub fn release_disk(&mut self, node: NodeId) -> Result<()> {
        self.unstall(node).map_err(|breach| self.violation(breach))
    }

    /// Fails an fsync, and reports it to the node. The writes that it covered are not durable, although a later fsync
    /// would succeed.
    ///
    /// # Errors
    /// A law is violated.
    pub fn fail_sync(&mut self, node: NodeId) -> Result<()> {
        self.node_mut(node).disk.fail();
        let why = "the simulated disk failed to sync".to_owned();
        self.give(node, Input::StorageFailed { why }).map_err(|breach| self.violation(breach))
    }

    /// Sets whether all reads of entries that are no longer in memory fail.
    pub fn fail_log_reads(&mut self, fails: bool) {
        self.profile.fail_all_reads(fails);
    }

    /// Sets the rate of the node's clock, in thousandths of true time, until it restarts.
    pub fn set_clock_rate(&mut self, node: NodeId, permille: u64) {
        let now = self.now;
        let clock = &mut self.node_mut(node).clock;
        clock.origin = clock.local(now).as_micros() as u64;
        (clock.began, clock.rate) = (now, permille * MILLION / 1000);
        self.set_timer(node);
    }

    /// Sets the clock drift that every node tolerates, in parts per million, from its next start on.
    pub fn assume_clock_drift(&mut self, ppm: u32) {
        self.nodes.iter_mut().for_each(|node| node.config.clock_drift_ppm = ppm);
    }

    /// Sets a node's election timeouts, and a heartbeat interval that suits them, from its next start on.
    pub fn set_election_timeout(&mut self, node: NodeId, min: Duration, max: Duration) {
        let config = &mut self.node_mut(node).config;
        (config.election_timeout_min, config.election_timeout_max, config.heartbeat_interval) = (min, max, min / 5);
    }

    /// The node's disk has no space for entries, until [`World::free_disk_space`].
    pub fn fill_disk_space(&mut self, node: NodeId) {
        self.node_mut(node).disk.fill();
    }

    /// The node's disk has space again.
    ///
    /// # Errors
    /// A law is violated.
    pub fn free_disk_space(&mut self, node: NodeId) -> Result<()> {
        self.free_disk(node).map_err(|breach| self.violation(breach))
    }

    /// Messages from `from` to `to` are lost from now on, in this direction only.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.network.cut(from, to);
    }

    /// Messages from `from` to `to` arrive again.
    pub fn restore(&mut self, from: NodeId, to: NodeId) {
        self.network.restore(from, to);
    }

    /// Cuts both directions between these nodes and the others.
    pub fn split(&mut self, side: &[NodeId]) {
        self.network.split(side.iter().fold(0, |bits, node| bits | 1 << node));
    }

    /// Restores every link.
    pub fn heal(&mut self) {
        self.network.heal();
    }

    /// Passes every message through `filter` from now on.
    pub fn set_filter(&mut self, filter: impl FnMut(NodeId, NodeId, &Message) -> bool + 'static) {
        let filter: Filter = Box::new(filter);
        self.filter = Some(filter);
    }

    /// Lets every message pass again.
    pub fn clear_filter(&mut self) {
        self.filter = None;
    }

    /// Delivers a message as if `from` had sent it.
    pub fn inject(&mut self, from: NodeId, to: NodeId, message: Message) {
        self.schedule(0, Scheduled::Arrive { from, to, message, announcement: None });
    }

    /// More bytes of an incomplete message from `from` arrive at `to`.
    ///
    /// # Errors
    /// A law is violated.
    pub fn deliver_part(&mut self, from: NodeId, to: NodeId) -> Result<()> {
        self.give(to, Input::Receiving { from }).map_err(|breach| self.violation(breach))
    }

    /// The leader with the highest term, if any.
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |node: &&Node| {
            let glance = node.driver.as_ref().map(glance)?;
            (glance.role == Role::Leader).then_some((glance.term, node.id))
        };
        self.nodes.iter().filter_map(|node| leads(&node)).max().map(|(_, node)| node)
    }

    /// The node's role, or `None` if it is down.
    pub fn role(&self, node: NodeId) -> Option<Role> {
        self.node(node).driver.as_ref().map(|driver| glance(driver).role)
    }

    /// The node's status, or `None` if it is down.
    pub fn status(&self, node: NodeId) -> Option<Status> {
        let node = self.node(node);
        node.driver.as_ref().map(|driver| driver.status(node.local_time(self.now)))
    }

    /// The node's durable entries after its purge boundary.
    pub fn durable_log(&self, node: NodeId) -> &[Entry] {
        self.node(node).disk.durable.entries()
    }

    /// Every entry that any node has ever seen committed.
    pub fn committed(&self) -> &[Entry] {
        self.checks.chosen()
    }

    /// The applied index of the node's state machine.
    pub fn applied(&self, node: NodeId) -> u64 {
        self.node(node).machine.applied
    }

    /// Virtual time since the world began.
    pub fn time(&self) -> Duration {
        Duration::from_micros(self.now)
    }

    /// Hash over the trace so far.
    pub fn trace_hash(&self) -> u64 {
        self.trace.hash()
    }
}
