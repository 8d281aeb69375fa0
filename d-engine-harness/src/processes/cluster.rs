//! The nodes of one cluster, each a process with a data directory and a log file below one directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{Lifetime, Process, Usage, free_ports, peers, serve};

/// How long an election may take on a machine that is busy.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Lines of each log that [`log_tails`] returns.
const TAIL_LINES: usize = 12;

/// A cluster on loopback whose nodes are processes. Dropping it kills them; their files stay.
///
/// Methods that take the id of a node panic if the cluster has no such node.
#[derive(Debug)]
pub struct LocalCluster {
    directory: PathBuf,
    nodes: BTreeMap<u64, Node>,
    lifetime: Lifetime,
    uses_seeds: bool,
}

#[derive(Debug)]
struct Node {
    listen: String,
    /// The address that the other nodes connect to.
    advertise: String,
    process: Option<Process>,
}

impl LocalCluster {
    /// Nodes 1 to `count` on free ports, with their files below `directory`. Starts none.
    ///
    /// # Errors
    /// There are no free ports, or the directory cannot be created.
    pub fn new(directory: &Path, count: usize) -> Result<Self, String> {
        let addresses = free_ports(count)?.into_iter().map(|port| format!("127.0.0.1:{port}"));
        Self::with_addresses(directory, (1..).zip(addresses).collect(), Lifetime::WithParent)
    }

    /// Nodes that listen on these addresses, by id. Starts none.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn with_addresses(
        directory: &Path,
        addresses: BTreeMap<u64, String>,
        lifetime: Lifetime,
    ) -> Result<Self, String> {
        fs::create_dir_all(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        let node = |(id, listen): (u64, String)| (id, Node { advertise: listen.clone(), listen, process: None });
        Ok(Self {
            directory: directory.into(),
            nodes: addresses.into_iter().map(node).collect(),
            lifetime,
            uses_seeds: false,
        })
    }

    /// Sets whether [`serve`](Self::serve) lists the nodes with `--seeds` instead of `--peers`, which is the default.
    pub fn use_seeds(&mut self, uses_seeds: bool) {
        self.uses_seeds = uses_seeds;
    }

    /// All nodes, running or not.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// The address on which a node listens.
    #[must_use]
    pub fn address(&self, id: u64) -> &str {
        &self.node(id).listen
    }

    /// The addresses of all nodes, running or not.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.values().map(|node| node.listen.clone()).collect()
    }

    /// The address at which the other nodes reach a node: the one on which it listens, unless it was changed.
    #[must_use]
    pub fn advertised(&self, id: u64) -> &str {
        &self.node(id).advertise
    }

    /// Changes the address at which the other nodes reach a node, from its next start on.
    pub fn advertise(&mut self, id: u64, address: String) {
        self.node_mut(id).advertise = address;
    }

    /// The data directory of a node.
    #[must_use]
    pub fn data(&self, id: u64) -> PathBuf {
        self.directory.join(format!("n{id}"))
    }

    /// The file to which a node's output is appended.
    #[must_use]
    pub fn log(&self, id: u64) -> PathBuf {
        log_file(&self.directory, id)
    }

    /// `d-engine serve` of `program` for a node, to which flags can be added. With `join` the node's directory is empty, and
    /// it waits until an operator adds it to the cluster.
    #[must_use]
    pub fn serve(&self, program: &Path, id: u64, join: bool) -> Command {
        let Node { listen, advertise, .. } = self.node(id);
        let mut command = serve(program, id, &self.data(id), listen);
        if advertise != listen {
            command.args(["--advertise", advertise]);
        }
        if join {
            // Nothing listens there, so that the node does not ask to be added by itself.
            command.args(["--join", "127.0.0.1:1"]);
        } else {
            let flag = if self.uses_seeds { "--seeds" } else { "--peers" };
            command.args([flag, &peers(self.nodes.iter().map(|(id, node)| (*id, &node.advertise)))]);
        }
        if self.lifetime == Lifetime::WithParent {
            command.arg("--exit-with-parent");
        }
        command
    }

    /// Starts a node with this command; does nothing if it runs.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(&mut self, id: u64, command: Command) -> Result<(), String> {
        let (log, lifetime) = (self.log(id), self.lifetime);
        let node = self.node_mut(id);
        if node.process.is_none() {
            let started = Process::start(command, &log, lifetime);
            node.process = Some(started.map_err(|error| format!("cannot start node {id}: {error}"))?);
        }
        Ok(())
    }

    /// `kill -9`; does nothing if the node does not run.
    ///
    /// # Errors
    /// The system refuses.
    pub fn kill(&mut self, id: u64) -> Result<(), String> {
        let Some(mut process) = self.node_mut(id).process.take() else { return Ok(()) };
        process.kill().map_err(|error| format!("cannot kill node {id}: {error}"))
    }

    /// Kills a node and removes its data directory.
    ///
    /// # Errors
    /// The system refuses.
    pub fn wipe(&mut self, id: u64) -> Result<(), String> {
        self.kill(id)?;
        let data = self.data(id);
        fs::remove_dir_all(&data).map_err(|error| format!("cannot remove {}: {error}", data.display()))
    }

    /// The process of a node, to pause it, to limit it, or to see what it uses; `None` if it does not run.
    #[must_use]
    pub fn process(&self, id: u64) -> Option<&Process> {
        self.node(id).process.as_ref()
    }

    /// Stops a node with SIGSTOP, or continues it; does nothing if it does not run.
    ///
    /// # Errors
    /// The system refuses.
    pub fn pause(&self, id: u64, pause: bool) -> Result<(), String> {
        let paused = self.process(id).map_or(Ok(()), |process| process.pause(pause));
        paused.map_err(|error| format!("cannot pause or resume node {id}: {error}"))
    }

    /// The process ids of the running nodes, by node.
    #[must_use]
    pub fn pids(&self) -> BTreeMap<u64, u32> {
        self.nodes.iter().filter_map(|(id, node)| Some((*id, node.process.as_ref()?.pid()?))).collect()
    }

    /// The processor time and memory that each running node uses, by node.
    #[must_use]
    pub fn usage(&self) -> BTreeMap<u64, Usage> {
        self.pids().into_iter().filter_map(|(id, pid)| Some((id, Usage::of(pid)?))).collect()
    }

    /// The nodes that have ended by themselves since the last call, and how.
    pub fn ended(&mut self) -> Vec<(u64, ExitStatus)> {
        let mut ended = Vec::new();
        for (id, node) in &mut self.nodes {
            if let Some(status) = node.process.as_mut().and_then(Process::ended) {
                node.process = None;
                ended.push((*id, status));
            }
        }
        ended
    }

    /// Fails if a node has ended that was not killed.
    ///
    /// # Errors
    /// Its id and how it ended.
    pub fn check(&mut self) -> Result<(), String> {
        match self.ended().first() {
            Some((id, status)) => Err(format!("node {id} exited unexpectedly: {status}")),
            None => Ok(()),
        }
    }

    /// Asks a node to end with SIGTERM, and waits until it has; does nothing if it does not run.
    ///
    /// # Errors
    /// It ended with a failure, or runs after `timeout`.
    pub async fn stop(&mut self, id: u64, timeout: Duration) -> Result<(), String> {
        let Some(mut process) = self.node_mut(id).process.take() else { return Ok(()) };
        process.terminate();
        let started = Instant::now();
        loop {
            match process.ended() {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(format!("node {id} exited with an error: {status}")),
                None if started.elapsed() > timeout => {
                    return Err(format!("node {id} did not exit within {} s and was killed", timeout.as_secs()));
                }
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Asks every node to end with SIGTERM, and kills those that run after `timeout`.
    ///
    /// # Errors
    /// The nodes that ended with a failure or had to be killed.
    pub async fn shut_down(&mut self, timeout: Duration) -> Result<(), String> {
        self.nodes.values().filter_map(|node| node.process.as_ref()).for_each(Process::terminate);
        let started = Instant::now();
        let mut failures = Vec::new();
        while self.nodes.values().any(|node| node.process.is_some()) {
            for (id, status) in self.ended().into_iter().filter(|(_, status)| !status.success()) {
                failures.push(format!("node {id}: {status}"));
            }
            if started.elapsed() > timeout {
                for (id, node) in self.nodes.iter_mut().filter(|(_, node)| node.process.is_some()) {
                    node.process = None;
                    failures.push(format!("node {id} did not exit within {} s and was killed", timeout.as_secs()));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
    }

    /// Leaves [detached](Lifetime::Detached) nodes running.
    pub fn leave(self) {
        self.nodes.into_values().filter_map(|node| node.process).for_each(Process::leave);
    }

    /// The leader, once all running nodes name the same one. `ask` returns the leader that the node at an address names.
    ///
    /// # Errors
    /// They do not agree within half a minute, or a node ended by itself.
    pub async fn leader(&mut self, ask: impl AsyncFn(&str) -> Option<u64>) -> Result<u64, String> {
        let started = Instant::now();
        while started.elapsed() < ELECTION_TIMEOUT {
            let mut named = Vec::new();
            for node in self.nodes.values().filter(|node| node.process.is_some()) {
                named.push(ask(&node.listen).await);
            }
            if let Some(Some(leader)) = named.first()
                && named.iter().all(|other| *other == Some(*leader))
            {
                return Ok(*leader);
            }
            self.check()?;
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("the nodes did not agree on a leader within {} s", ELECTION_TIMEOUT.as_secs()))
    }

    fn node(&self, id: u64) -> &Node {
        self.nodes.get(&id).unwrap_or_else(|| panic!("the cluster has no node {id}"))
    }

    fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap_or_else(|| panic!("the cluster has no node {id}"))
    }
}

fn log_file(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("n{id}.log"))
}

/// The last lines of the logs in the directory of a [`LocalCluster`], for the message of a failure.
#[must_use]
pub fn log_tails(directory: &Path) -> String {
    let mut tails = String::new();
    for id in 1.. {
        let Ok(log) = fs::read(log_file(directory, id)) else { break };
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().collect();
        for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
            tails += &format!("\n  node {id}: {line}");
        }
    }
    tails
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[tokio::test]
    async fn a_node_that_ends_by_itself_is_noticed_and_its_last_lines_are_kept() {
        let directory = std::env::temp_dir().join(format!("d-engine-harness-{}-cluster", std::process::id()));
        let mut cluster = LocalCluster::new(&directory, 2).unwrap();
        cluster.start(1, shell("exec sleep 600")).unwrap();
        let later = Duration::from_secs(30);
        cluster.start(2, shell("trap 'exit 0' TERM; echo no disk; while :; do sleep 0.01; done")).unwrap();
        while log_tails(&directory).is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        cluster.stop(2, later).await.unwrap();
        cluster.stop(2, later).await.expect("it does not run");
        fs::remove_file(cluster.log(2)).unwrap();
        cluster.start(2, shell("echo no disk; exit 3")).unwrap();
        let failed = cluster.leader(async |_| None).await.unwrap_err();
        assert!(failed.contains("node 2 exited unexpectedly"), "{failed}");
        assert_eq!(cluster.leader(async |_| Some(1)).await, Ok(1), "all that run agree");
        assert_eq!(log_tails(&directory), "\n  node 2: no disk");
        let killed = cluster.shut_down(Duration::from_secs(30)).await.unwrap_err();
        assert!(killed.contains("node 1"), "sleep ends by the signal: {killed}");
        assert!(cluster.process(1).is_none());
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn a_node_is_started_with_the_addresses_at_which_the_others_reach_it() {
        let addresses = BTreeMap::from([(1, "a:1".to_owned()), (2, "b:2".to_owned())]);
        let mut cluster = LocalCluster::with_addresses(&std::env::temp_dir(), addresses, Lifetime::Detached).unwrap();
        cluster.advertise(2, "proxy:2".to_owned());
        let line = |id, join| format!("{:?}", cluster.serve(Path::new("d-engine"), id, join)).replace('"', "");
        assert!(line(1, false).ends_with("--listen a:1 --peers 1=a:1,2=proxy:2"), "{}", line(1, false));
        assert!(line(2, true).contains("--listen b:2 --advertise proxy:2 --join"), "{}", line(2, true));
        cluster.use_seeds(true);
        let command = format!("{:?}", cluster.serve(Path::new("d-engine"), 1, false)).replace('"', "");
        assert!(command.ends_with("--listen a:1 --seeds 1=a:1,2=proxy:2"), "{command}");
    }
}
