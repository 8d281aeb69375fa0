//! A three-node cluster under test, and the checks that every deployment must pass.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use super::network::{HOSTS_MAX, hosts};
use super::{PLACE, eventually, output};

/// Processes that run until they are dropped.
pub(super) struct Cluster<'a> {
    name: String,
    /// What starts the node on a host, again if it has ended.
    start: Box<dyn Fn(usize) -> Command + 'a>,
    /// A command of the binary on a host, to which arguments are added.
    client: Box<dyn Fn(usize) -> Command + 'a>,
    nodes: Vec<(usize, Child)>,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(
        name: &str,
        start: impl Fn(usize) -> Command + 'a,
        client: impl Fn(usize) -> Command + 'a,
    ) -> Self {
        Self { name: name.to_owned(), start: Box::new(start), client: Box::new(client), nodes: Vec::new() }
    }

    pub(super) fn start(&mut self, host: usize) -> Result<(), String> {
        let log = self.log(host);
        let file = File::options().create(true).append(true).open(&log);
        let streams = file.and_then(|file| Ok((file.try_clone()?, file)));
        let (out, error) = streams.map_err(|error| format!("making {}: {error}", log.display()))?;
        let mut command = (self.start)(host);
        let child = command.stdin(Stdio::null()).stdout(out).stderr(error).spawn();
        self.nodes.push((host, child.map_err(|error| format!("starting {command:?}: {error}"))?));
        Ok(())
    }

    /// Ends a node as a service manager does; it must end in order.
    pub(super) fn stop(&mut self, host: usize) -> Result<(), String> {
        let Some(place) = self.nodes.iter().position(|(node, _)| *node == host) else { return Ok(()) };
        let (_, mut child) = self.nodes.remove(place);
        output(Command::new("kill").arg(child.id().to_string()))?;
        let ended = child.wait().map_err(|error| error.to_string())?;
        if ended.success() { Ok(()) } else { Err(self.report(&format!("node {host} ended with {ended}"))) }
    }

    /// What a command of the binary prints; it is repeated until it succeeds and prints `expected`.
    pub(super) fn ask(&self, host: usize, arguments: &[&str], expected: &str) -> Result<String, String> {
        let ask = || {
            let said = output((self.client)(host).args(arguments))?;
            if said.contains(expected) { Ok(said) } else { Err(format!("{said}\nwithout {expected:?}")) }
        };
        eventually(ask).map_err(|why| self.report(&format!("{arguments:?} on host {host}: {why}")))
    }

    /// Each node takes commands; two go on without the third, which comes back by the same command.
    pub(super) fn prove(&mut self) -> Result<(), String> {
        for host in hosts() {
            self.ask(host, &["put", &format!("from-{host}"), "value"], "revision")?;
        }
        let leader = self.ask(1, &["leader", "show", "-o", "plain"], "\t")?;
        let leader = hosts().find(|host| leader.starts_with(&host.to_string())).unwrap_or(1);
        self.stop(leader)?;
        let other = leader % 3 + 1;
        self.ask(other, &["put", "meanwhile", "value"], "revision")?;
        self.start(leader)?;
        self.ask(leader, &["get", "meanwhile"], "value")?;
        self.ask(other, &["status"], "1 more of the 3 nodes can fail without loss of quorum").map(drop)
    }

    /// Why something failed, with what the nodes have said.
    pub(super) fn report(&self, why: &str) -> String {
        let logs = (1..=HOSTS_MAX).filter_map(|host| {
            let log = fs::read_to_string(self.log(host)).ok()?;
            Some(format!("\nnode {host} of {}:\n{log}", self.name))
        });
        format!("{}: {why}{}", self.name, logs.collect::<String>())
    }

    fn log(&self, host: usize) -> PathBuf {
        PathBuf::from(format!("{PLACE}/{}-{host}.log", self.name))
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        for (_, child) in &mut self.nodes {
            // It may have ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
