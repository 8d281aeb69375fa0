//! Random schedules of starts, kills, lost disks and partitions, on real nodes with `cluster.seeds`.
//!
//! `SEED_SCHEDULES=0..1000` selects the schedules. A number fixes the steps, but not the timing of the nodes' threads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use d_engine::cluster::LocalRouter;
use d_engine::mem::MemStorageEngine;
use d_engine::storage::MetaStore as _;
use d_engine::{Node, NodeConfig, StorageEngine as _};
use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;

use crate::support::until;

const SEEDS: usize = 3;
const MACHINES: usize = 5;
const STEPS: usize = 20;

#[derive(Default)]
struct Machine {
    /// Outlives the node, like a disk.
    disk: Arc<MemStorageEngine>,
    node: Option<Node>,
    id: u64,
}

impl Machine {
    fn cluster(&self) -> Option<u128> {
        Some(self.disk.meta_store().load_hard_state().unwrap()?.identity?.cluster).filter(|cluster| *cluster != 0)
    }
}

struct Schedule {
    number: u64,
    random: fastrand::Rng,
    router: LocalRouter,
    machines: [Machine; MACHINES],
    /// Every cluster that any disk has recorded.
    clusters: BTreeSet<u128>,
}

impl Schedule {
    async fn run(number: u64) {
        let (random, router) = (fastrand::Rng::with_seed(number), LocalRouter::new());
        let mut this = Self { number, random, router, machines: Default::default(), clusters: BTreeSet::new() };
        let keeper = this.random.usize(..SEEDS);
        for _ in 0..STEPS {
            this.step(None).await;
        }
        this.start_all().await;
        let is_formed = || this.machines.iter().all(|machine| machine.cluster().is_some());
        until(&format!("schedule {number} forms a cluster of all nodes"), is_formed).await;
        for _ in 0..STEPS {
            this.step(Some(keeper)).await;
        }
        // The worst case: all other machines are empty and connected, and the keeper is silent at first.
        (0..MACHINES).filter(|at| *at != keeper).for_each(|at| this.wipe(at));
        this.machines.iter().for_each(|machine| this.router.heal(machine.id));
        this.router.isolate(this.machines[keeper].id);
        for at in 0..MACHINES {
            this.start(at).await;
        }
        sleep(Duration::from_millis(200)).await;
        this.start_all().await;
        sleep(Duration::from_millis(100)).await;
        this.check();
    }

    /// Disks are lost only once there is a `keeper`, which has data.
    async fn step(&mut self, keeper: Option<usize>) {
        let at = self.random.usize(..MACHINES);
        match self.random.u8(..10) {
            0 | 1 => self.machines[at].node = None,
            2 => self.router.isolate(self.machines[at].id),
            3 => self.router.heal(self.machines[at].id),
            4..=6 if keeper.is_some_and(|keeper| keeper != at) => {
                self.wipe(at);
                self.start(at).await;
            }
            _ => self.start(at).await,
        }
        sleep(Duration::from_millis(self.random.u64(..30))).await;
        self.check();
    }

    async fn start_all(&mut self) {
        for at in 0..MACHINES {
            self.router.heal(self.machines[at].id);
            self.start(at).await;
        }
    }

    async fn start(&mut self, at: usize) {
        // The addresses differ between schedules, so that any machine can have the lowest ID.
        let (number, mut random) = (self.number, self.random.fork());
        let address = |at: usize| format!("machine-{number}-{at}:1");
        // The list may grow once the bootstrap is over.
        let may_grow = self.machines[..SEEDS].iter().any(|seed| seed.cluster().is_some());
        let mut seeds: Vec<_> =
            (0..if may_grow { random.usize(SEEDS..=MACHINES) } else { SEEDS }).map(address).collect();
        random.shuffle(&mut seeds);
        let config = NodeConfig::for_dir("unused").advertise(address(at)).seeds(seeds).allow_unsafe_voters(true);
        let config = config.automatic_repair(number % 2 == 1).heartbeat_interval_ms(20).election_timeout_ms(60, 120);
        let machine = &mut self.machines[at];
        if machine.node.is_none() {
            let builder = Node::builder(config.request_timeout_ms(500)).storage_engine(Arc::clone(&machine.disk));
            let node = builder
                .in_process(&self.router)
                .start()
                .await
                .unwrap_or_else(|error| panic!("schedule {number}: {error}"));
            assert!([0, node.id()].contains(&machine.id), "schedule {number}: a node has changed its id");
            (machine.id, machine.node) = (node.id(), Some(node));
        }
    }

    fn wipe(&mut self, at: usize) {
        self.machines[at].node = None;
        self.check();
        self.machines[at].disk = Arc::default();
    }

    fn check(&mut self) {
        self.clusters.extend(self.machines.iter().filter_map(Machine::cluster));
        assert!(self.clusters.len() <= 1, "schedule {} has formed a second cluster", self.number);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn exactly_one_cluster_forms_while_one_seed_keeps_its_data() {
    let range = std::env::var("SEED_SCHEDULES").unwrap_or_else(|_| "0..8".to_owned());
    let (from, to) = range.split_once("..").expect("SEED_SCHEDULES is a range, such as 0..1000");
    let numbers = from.parse::<u64>().unwrap()..to.parse().unwrap();
    stream::iter(numbers)
        .for_each_concurrent(8, |number| async move { tokio::spawn(Schedule::run(number)).await.unwrap() })
        .await;
}
