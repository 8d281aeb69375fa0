//! The machines of one trial and the network between them, with the steps that accidents and checks are made of.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_harness::processes::free_ports;
use d_engine_net::{AccessToken, Client, NodeStatus};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::clients::{self, Clients};
use super::findings::{Findings, Rule};
use super::ledger::Ledger;
use super::machine::Machine;
use super::rig::{Rig, storage_options};
use crate::network::{Id, Network};
use crate::shim::{MEMBERS, Switch};

/// The members with which every trial starts.
pub(super) const NODES: [Id; 3] = [1, 2, 3];
/// The size of the values of [`Site::overwrite`].
pub(super) const BULK_LEN: usize = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long an accident waits for a step that another accident may have made impossible.
const PATIENCE: Duration = Duration::from_secs(15);

pub(super) struct Site<'a> {
    pub(super) rig: &'a Rig,
    pub(super) machines: BTreeMap<Id, Machine>,
    /// The nodes that must be voters in the end.
    pub(super) members: BTreeSet<Id>,
    pub(super) circumstances: Circumstances,
    pub(super) admin: AccessToken,
    pub(super) findings: Findings,
    pub(super) ledger: Arc<Ledger>,
    /// `None` until the cluster is set up.
    pub(super) clients: Option<Clients>,
    /// What an accident could not do. Next to another accident, that is to be expected.
    pub(super) omissions: Vec<String>,
    /// The logs may have recorded the last batch as fsynced before the accident, so that they cannot discard it.
    pub(super) is_last_batch_old: bool,
    /// An admin's client of all nodes.
    client: Client,
    network: Network,
    /// A machine is listed once for each accident that cuts it off.
    cut_off: Vec<Id>,
    /// The port of every machine's proxy, so that one name can stand for all of them.
    port: u16,
    directory: PathBuf,
}

/// What a site must know about its trial.
pub(super) struct Circumstances {
    /// The flags that all nodes have.
    pub(super) flags: Vec<String>,
    pub(super) repairs: bool,
    /// Whether two nodes are spared, and must keep serving.
    pub(super) is_contained: bool,
    pub(super) is_pair: bool,
    /// The machines on which a node may exit with an error.
    pub(super) may_exit: Vec<Id>,
    /// Whether the write in a damaged last batch must survive.
    pub(super) keeps_last_write: bool,
}

impl Circumstances {
    /// Whether one accident hits one node, so that nothing else can explain what happens.
    pub(super) fn is_isolated(&self) -> bool {
        self.is_contained && !self.is_pair
    }
}

impl<'a> Site<'a> {
    /// Three machines that are off.
    pub(super) fn new(
        rig: &'a Rig,
        directory: PathBuf,
        circumstances: Circumstances,
        (findings, ledger): (Findings, Ledger),
    ) -> io::Result<Self> {
        let admin = AccessToken::generate("admin").map_err(io::Error::other)?;
        let ports = free_ports(NODES.len() + 1).map_err(io::Error::other)?;
        let addresses: Vec<_> = ports[1..].iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut site = Self {
            rig,
            machines: BTreeMap::new(),
            members: BTreeSet::new(),
            circumstances,
            client: clients::connect(&addresses)?.with_token(admin.clone()),
            admin,
            findings,
            ledger: Arc::new(ledger),
            clients: None,
            omissions: Vec::new(),
            is_last_batch_old: false,
            network: Network::new(),
            cut_off: Vec::new(),
            port: ports[0],
            directory,
        };
        for port in &ports[1..] {
            let number = site.add_machine_at(*port)?;
            site.machine(number).power_off()?;
        }
        Ok(site)
    }

    /// Adds a machine, whose node starts at the next wait. Returns its number.
    pub(super) fn add_machine(&mut self) -> io::Result<Id> {
        self.add_machine_at(free_ports(1).map_err(io::Error::other)?[0])
    }

    fn add_machine_at(&mut self, listen: u16) -> io::Result<Id> {
        let number = self.machines.len() as Id + 1;
        let mut machine = Machine::new(number, self.directory.join(format!("machine-{number}")), listen, self.port)?;
        machine.flags.clone_from(&self.circumstances.flags);
        self.rig.runtime.block_on(self.network.forward_to_machine(self.port, number, machine.listen.clone()))?;
        self.machines.insert(number, machine);
        self.update_network();
        Ok(number)
    }

    pub(super) fn machine(&mut self, number: Id) -> &mut Machine {
        self.machines.get_mut(&number).expect("accidents hit only machines that exist")
    }

    /// Drops all traffic between a machine and the others, or undoes that. Clients still reach it.
    pub(super) fn cut_off(&mut self, number: Id, is_cut: bool) {
        if is_cut {
            self.cut_off.push(number);
        } else if let Some(place) = self.cut_off.iter().position(|other| *other == number) {
            self.cut_off.remove(place);
        }
        self.update_network();
    }

    fn update_network(&self) {
        let links = self.cut_off.iter().flat_map(|cut| self.machines.keys().map(move |other| (*cut, *other)));
        self.network.cut(links.filter(|(cut, other)| cut != other).flat_map(|(a, b)| [(a, b), (b, a)]).collect());
    }

    /// Polls `condition` while the nodes are supervised. False if it has not held within `limit`.
    pub(super) fn within(&mut self, limit: Duration, mut condition: impl FnMut(&mut Self) -> bool) -> io::Result<bool> {
        let started = Instant::now();
        loop {
            self.supervise()?;
            let is_last = started.elapsed() >= limit;
            if condition(self) {
                return Ok(true);
            } else if is_last {
                return Ok(false);
            }
            // A long wait must not cost much CPU time.
            std::thread::sleep((started.elapsed() / 10).clamp(POLL_INTERVAL / 4, POLL_INTERVAL * 5));
        }
    }

    pub(super) fn pass(&mut self, duration: Duration) -> io::Result<()> {
        self.within(duration, |_| false).map(drop)
    }

    /// Waits for a step of the set-up.
    pub(super) fn require(&mut self, what: &str, condition: impl FnMut(&mut Self) -> bool) -> io::Result<()> {
        match self.within(2 * self.rig.guard, condition)? {
            true => Ok(()),
            false => Err(io::Error::other(format!("timed out while waiting for {what}"))),
        }
    }

    /// Waits for a step of an accident, which other trouble can make impossible. Notes if it is omitted.
    pub(super) fn attempt(&mut self, what: &str, condition: impl FnMut(&mut Self) -> bool) -> io::Result<bool> {
        let is_done =
            self.within(if self.circumstances.is_isolated() { self.rig.guard } else { PATIENCE }, condition)?;
        self.omit_unless(is_done, what);
        Ok(is_done)
    }

    pub(super) fn omit_unless(&mut self, is_done: bool, what: &str) {
        self.omissions.extend((!is_done).then(|| what.to_owned()));
    }

    fn supervise(&mut self) -> io::Result<()> {
        for (number, machine) in &mut self.machines {
            let Some(status) = machine.supervise(self.rig)? else { continue };
            let detail = format!("machine {number}, {status}: {}", machine.last_error().unwrap_or_default());
            if status.code().is_none() {
                self.findings.add(Rule::Return, "a node crashed", detail);
            } else if NODES.contains(number) && !self.circumstances.may_exit.contains(number) {
                self.findings.add(Rule::Return, "a node exited instead of waiting", detail);
            }
        }
        Ok(())
    }

    /// Makes a request as an admin.
    pub(super) fn call<T>(&self, request: impl AsyncFnOnce(&Client) -> d_engine_net::Result<T>) -> Option<T> {
        self.rig.runtime.block_on(request(&self.client)).ok()
    }

    /// Makes a request to one machine, on a new connection.
    pub(super) fn call_as<T>(
        &self,
        token: &AccessToken,
        number: Id,
        request: impl AsyncFnOnce(&Client) -> d_engine_net::Result<T>,
    ) -> Option<T> {
        let client = clients::connect([&self.machines[&number].listen]).ok()?.with_token(token.clone());
        self.rig.runtime.block_on(request(&client)).ok()
    }

    pub(super) fn status(&self, number: Id) -> Option<NodeStatus> {
        let machine = &self.machines[&number];
        machine.process()?;
        self.call(async |client| client.status_of(&machine.listen).await)
    }

    /// The status of the leader with the highest term.
    pub(super) fn leader(&self) -> Option<NodeStatus> {
        let statuses = self.members.iter().filter_map(|node| self.status(*node));
        statuses.filter(|status| status.leader == Some(status.node)).max_by_key(|status| status.term)
    }

    /// The machines that are clones, running or not, with their numbers.
    pub(super) fn clones(&self) -> impl Iterator<Item = (&Id, &Machine)> {
        self.machines.iter().filter(|(number, machine)| machine.node != **number)
    }

    /// The members that any node lists at the address of a clone, each with that clone.
    pub(super) fn members_at_clones(&self) -> Vec<(Id, &Machine)> {
        let members = self.members.iter().filter_map(|node| self.status(*node)).flat_map(|status| status.members);
        let clone_at = |address: &str| self.clones().map(|(_, clone)| clone).find(|clone| clone.advertised == address);
        members.filter_map(|member| Some((member.node, clone_at(&member.address)?))).collect()
    }

    /// Whether `/readyz` returns 200.
    pub(super) fn is_ready(&self, number: Id) -> bool {
        let probe = async {
            let mut stream = TcpStream::connect(&self.machines[&number].listen).await?;
            stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").await?;
            let mut start = [0; 12];
            stream.read_exact(&mut start).await.map(|_| start.ends_with(b" 200"))
        };
        matches!(self.rig.runtime.block_on(async { timeout(PATIENCE / 5, probe).await }), Ok(Ok(true)))
    }

    pub(super) fn make_snapshot(&self, number: Id) -> bool {
        self.call(async |client| client.make_snapshot_of(&self.machines[&number].listen).await).is_some()
    }

    /// Writes a key of the ledger.
    pub(super) fn write(&self, key: &str) -> bool {
        let is_written =
            self.call(async |client| client.txn(clients::write_of(key)).await).is_some_and(|txn| txn.succeeded);
        if is_written {
            self.ledger.acknowledge(key);
        }
        is_written
    }

    /// Writes [`BULK_LEN`] bytes to one key through `node`, this many times. False if writes stop for as long as `limit`.
    pub(super) fn overwrite(&mut self, node: Id, times: usize, limit: Duration) -> io::Result<bool> {
        let client = clients::connect([&self.machines[&node].listen])?.with_token(self.admin.clone());
        for _ in 0..times {
            if !self.within(limit, |site| site.rig.runtime.block_on(client.put("bulk", vec![7; BULK_LEN])).is_ok())? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes the name of all members list machine `first` first when machine `number` resolves it. Returns it with the port.
    pub(super) fn name_of_members(&self, number: Id, first: Id) -> io::Result<String> {
        self.machines[&number].switches.set(Switch::FirstAddress, first as i64)?;
        Ok(format!("{MEMBERS}:{}", self.port))
    }

    /// Runs the CLI as an admin, with the name lookups of machine 1. Returns whether it succeeded, and its output.
    pub(super) fn run(&self, arguments: &[&str], endpoints: &str) -> io::Result<(bool, String)> {
        let mut command = Command::new(&self.rig.program);
        command.args(arguments).args(["--endpoints", endpoints]).stdin(Stdio::null());
        command.env_clear().envs(storage_options()).env("D_ENGINE_TOKEN", self.admin.reveal());
        self.machines[&1].switches.preload(&mut command, &self.directory.join("client"));
        let output = command.output()?;
        Ok((output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
    }

    /// The addresses of the first three nodes, as `--endpoints` takes them.
    pub(super) fn endpoints(&self) -> String {
        NODES.map(|node| self.machines[&node].listen.as_str()).join(",")
    }

    /// Returns why the cluster is not in full health: every member is ready, and votes with its own directory and address.
    pub(super) fn ailment(&self) -> Option<String> {
        let mut statuses = Vec::new();
        for &node in &self.members {
            match self.status(node) {
                None if self.machines[&node].process().is_none() => return Some(format!("node {node} has exited")),
                None => return Some(format!("node {node} does not respond")),
                Some(NodeStatus { failure: Some(why), .. }) => return Some(format!("node {node} has failed: {why}")),
                Some(status) => statuses.push(status),
            }
        }
        for (own, other) in statuses.iter().flat_map(|own| statuses.iter().map(move |other| (own, other))) {
            let problem = match other.members.iter().find(|member| member.node == own.node) {
                _ if own.cluster != other.cluster => "in another cluster",
                None => "not a member",
                Some(member) if member.incarnation != own.incarnation => "superseded",
                Some(member) if member.kind != "voter" => "not a voter",
                Some(member) if member.address != self.machines[&own.node].advertised => "at another address",
                Some(_) => continue,
            };
            return Some(format!("node {} is {problem} according to node {}", own.node, other.node));
        }
        self.members.iter().find(|node| !self.is_ready(**node)).map(|node| format!("node {node} is not ready"))
    }

    /// Gives automatic repair the time to act on an accident that is still going on.
    pub(super) fn let_repairs_finish(&mut self) -> io::Result<()> {
        let limit = if self.circumstances.repairs { PATIENCE } else { Duration::ZERO };
        self.within(limit, |site| site.ailment().is_none()).map(drop)
    }
}
