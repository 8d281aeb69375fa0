//! Three `serve` processes with local snapshots and automatic repair.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

use d_engine::Client;
use d_engine_core::RemoteStores as _;
use d_engine_harness::processes::{LocalCluster, log_tails};
use object_store_cluster::Bucket;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::eventually;
use super::seaweed::{Seaweed, options, settings};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_object-store-cluster");

pub(crate) struct Cluster {
    pub(crate) nodes: LocalCluster,
    pub(crate) client: Client,
    pub(crate) runtime: Runtime,
    pub(crate) dir: TempDir,
    endpoint: SocketAddr,
    settings: &'static [&'static str],
}

impl Cluster {
    pub(crate) fn new(endpoint: SocketAddr, settings: &'static [&'static str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut nodes = LocalCluster::new(dir.path(), 3).unwrap();
        nodes.use_seeds(true);
        let runtime = Runtime::new().unwrap();
        let client = runtime.block_on(async { Client::new(nodes.addresses()).unwrap() });
        let mut cluster = Self { nodes, client, runtime, dir, endpoint, settings };
        (1..=3).for_each(|id| cluster.start(id));
        cluster.settle();
        cluster
    }

    pub(crate) fn start(&mut self, id: u64) {
        let mut serve = self.nodes.serve(PROGRAM.as_ref(), id, false);
        for setting in ["snapshot.checkpoints=true", "repair.automatic=true"].iter().chain(self.settings) {
            serve.args(["--set", setting]);
        }
        serve.envs(self.environment());
        self.nodes.start(id, serve).unwrap();
    }

    /// Replaces a member with one whose disk is empty.
    pub(crate) fn replace(&mut self, id: u64) {
        self.nodes.wipe(id).unwrap();
        self.start(id);
        self.settle();
    }

    /// Waits until all three are voters, and have applied a new write.
    pub(crate) fn settle(&mut self) {
        self.put("settled");
        let status = |id| self.runtime.block_on(self.client.status_of(self.nodes.address(id))).ok();
        let commit = (1..=3).filter_map(status).map(|status| status.commit).max().unwrap();
        // A learner is a follower too, so only the membership shows that the cluster can lose another node.
        eventually("all members are voters, and have caught up", || {
            let Ok(leader) = self.runtime.block_on(self.client.confirmed_status()) else { return false };
            (1..=3).all(|id| {
                status(id).is_some_and(|it| {
                    let own = leader.members.iter().find(|member| member.incarnation == it.incarnation);
                    it.applied >= commit.max(leader.commit) && own.is_some_and(|member| member.kind == "voter")
                })
            })
        });
        // This commits the last promotion.
        self.put("promoted");
        self.nodes.check().unwrap();
    }

    pub(crate) fn put(&self, key: &'static str) {
        eventually("a write succeeds", || self.runtime.block_on(self.client.put(key, "x")).is_ok());
    }

    /// Makes every member flush its store.
    pub(crate) fn snapshot(&self) {
        for address in self.nodes.addresses() {
            eventually("a snapshot is taken", || self.runtime.block_on(self.client.make_snapshot_of(&address)).is_ok());
        }
    }

    /// Runs a command of the program, which must succeed, and returns what it has printed.
    pub(crate) fn run(&self, arguments: &str) -> String {
        self.try_run(arguments).unwrap_or_else(|said| panic!("{arguments}: {said}"))
    }

    pub(crate) fn try_run(&self, arguments: &str) -> Result<String, String> {
        let mut command = Command::new(PROGRAM);
        command.current_dir(&self.dir).envs(self.environment()).args(arguments.split(' '));
        let output = command.output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        if output.status.success() { Ok(said.into_owned()) } else { Err(said.into_owned()) }
    }

    pub(crate) fn run_online(&self, arguments: &str) -> String {
        self.run(&format!("{arguments} --endpoints {}", self.nodes.addresses().join(",")))
    }

    /// Lists the stores, and repeats the command with the flag that it recommends.
    pub(crate) fn prune(&self) {
        let listing = self.run_online("store prune");
        let flag = listing.lines().map(str::trim).find(|line| line.starts_with("--discard"));
        self.run_online(&format!("store prune {}", flag.unwrap_or_else(|| panic!("nothing is unused: {listing}"))));
    }

    pub(crate) fn log(&self, id: u64) -> String {
        std::fs::read_to_string(self.nodes.log(id)).unwrap()
    }

    pub(crate) fn live_stores(&self) -> BTreeSet<String> {
        (1..=3).map(|id| self.store_of(id)).collect()
    }

    /// Waits until the label of a node's store shows that it is a member.
    pub(crate) fn wait_for_label(&self, id: u64) {
        let label = || Bucket.label(&self.store_of(id), &options(self.endpoint)).unwrap();
        eventually("the store is labelled", || label().is_some_and(|label| !label.ends_with(" 0")));
    }

    fn store_of(&self, id: u64) -> String {
        std::fs::read_to_string(self.nodes.data(id).join("kv/PREFIX")).unwrap().trim().to_owned()
    }

    fn environment(&self) -> [(String, String); 4] {
        settings(self.endpoint)
            .map(|(name, value)| (format!("D_ENGINE__STORAGE__OPTIONS__{}", name.to_uppercase()), value))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", log_tails(self.dir.path()));
        }
    }
}

/// The stores that have any object, according to the server.
pub(crate) fn stores_in(server: &Seaweed) -> BTreeSet<String> {
    server.objects().iter().map(|object| object.location.parts().nth(1).unwrap().as_ref().to_owned()).collect()
}
