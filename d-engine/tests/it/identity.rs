//! Superseded, cloned and repeatedly emptied members, over real sockets.
#![cfg(all(feature = "server", feature = "embedded"))]

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d_engine::cluster::FailureKind;
use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::{Error, KvStateMachine, Node, NodeConfig, Operation, StartupError};

use crate::support::faulty::{Fault, FaultyEngine, Step};
use crate::support::{OverTcp, WITHIN, builder, clone_volume, eventually, make_leader, purge_beyond, shut_down, until};

/// Three founders with one acknowledged write, and a spare address.
struct Three {
    places: OverTcp,
    is_automatic: bool,
}

impl Three {
    async fn start(is_automatic: bool) -> (Self, Vec<Node>) {
        let three = Self { places: OverTcp::new(4), is_automatic };
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(start(three.config(id)).await);
        }
        eventually(|| nodes[0].put("acknowledged", "yes")).await;
        has_the_write(&nodes[2]).await;
        make_leader(&nodes[0], 1).await;
        (three, nodes)
    }

    fn config(&self, id: u64) -> NodeConfig {
        let peers = (1..=3).map(|id| (id, self.places.address(id)));
        let mut config = self.places.config(id).peers(peers).automatic_repair(self.is_automatic);
        config.snapshot.max_entries_behind = 0;
        config.heartbeat_interval_ms(30).election_timeout_ms(200, 400)
    }

    /// Node `id` with the spare address and directory.
    fn elsewhere(&self, id: u64) -> NodeConfig {
        let mut config = self.places.config(4).advertise(self.places.address(4)).automatic_repair(self.is_automatic);
        config.node.id = id;
        config.heartbeat_interval_ms(30).election_timeout_ms(200, 400)
    }

    fn replace(&self, id: u64, place: u64) -> Operation {
        Operation::Replace { old: id, node: id, address: self.places.address(place).to_owned(), promote: true }
    }

    /// Moves the directory of node 3 to the spare place, and lets an empty one replace it.
    async fn supersede_third(&self, nodes: &mut Vec<Node>) {
        shut_down(nodes.pop()).await;
        fs::rename(self.places.directory(3), self.places.directory(4)).unwrap();
        nodes.push(start(self.config(3)).await);
        if !self.is_automatic {
            operate(&nodes[0], self.replace(3, 3)).await;
        }
        until_it_votes(&nodes[2]).await;
    }

    /// Restarts node 3 on the directory in the spare place.
    async fn return_volume(&self, nodes: &mut Vec<Node>) {
        shut_down(nodes.pop()).await;
        fs::remove_dir_all(self.places.directory(3)).unwrap();
        fs::rename(self.places.directory(4), self.places.directory(3)).unwrap();
        nodes.push(start(self.config(3)).await);
    }
}

async fn start(config: NodeConfig) -> Node {
    let attempts = async {
        loop {
            match builder(config.clone()).start().await {
                Err(StartupError::RepairPending { .. }) => {}
                started => return started.unwrap(),
            }
        }
    };
    tokio::time::timeout(WITHIN, attempts).await.expect("the node starts in time")
}

/// Retries an operation, which is refused while another change is in progress or a voter seems silent.
async fn operate(via: &Node, operation: Operation) {
    let accepted = async {
        while via.operate(operation.clone()).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WITHIN, accepted).await.expect("the operation is accepted in time");
}

async fn has_the_write(node: &Node) {
    assert_eq!(eventually(|| node.get("acknowledged")).await.value.unwrap(), "yes");
}

/// Whether the membership of `at` has the data directory of `node` as a member of this kind.
fn lists(at: &Node, node: &Node, kind: &str) -> bool {
    let own = (node.id(), node.status().incarnation, kind);
    at.status().members.iter().any(|member| (member.node, member.incarnation, member.kind.name()) == own)
}

async fn until_it_votes(node: &Node) {
    has_the_write(node).await;
    until("the node votes", || lists(node, node, "voter")).await;
}

async fn until_failure(node: &Node, kind: FailureKind) -> String {
    until("the node names its failure", || node.report().failure_kind == Some(kind)).await;
    node.status().failure.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returned_volume_is_set_aside_and_rejoins() {
    let (three, mut nodes) = Three::start(true).await;
    three.supersede_third(&mut nodes).await;
    three.return_volume(&mut nodes).await;
    until("the node asks for a repair", || nodes[2].needs_repair()).await;
    assert!(nodes[2].failed().await.to_string().contains("is superseded"));
    // A failed node reports its failure when it is shut down.
    let _ = nodes.pop().unwrap().shutdown().await;
    nodes.push(start(three.config(3)).await);
    until_it_votes(&nodes[2]).await;
    assert!(three.places.directory(3).join("damaged").exists());
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_repair_a_returned_volume_stops_serving_until_the_command_that_it_names_is_run() {
    let (three, mut nodes) = Three::start(false).await;
    three.supersede_third(&mut nodes).await;
    three.return_volume(&mut nodes).await;
    let why = until_failure(&nodes[2], FailureKind::Superseded).await;
    assert!(why.contains(&format!("d-engine member replace 3 3 {}", three.places.address(3))), "{why}");
    assert!(nodes[2].get("acknowledged").await.unwrap_err().to_string().contains("is superseded"));
    operate(&nodes[0], three.replace(3, 3)).await;
    until_it_votes(&nodes[2]).await;
    assert!(!three.places.directory(3).join("damaged").exists());
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_superseded_directory_elsewhere_neither_locks_out_nor_evicts_the_member() {
    let (three, mut nodes) = Three::start(true).await;
    three.supersede_third(&mut nodes).await;
    let member = nodes[2].status().incarnation;
    shut_down(nodes.pop()).await;
    let old = start(three.elsewhere(3)).await;
    until_failure(&old, FailureKind::Superseded).await;
    nodes.push(start(three.config(3)).await);
    make_leader(&nodes[0], 3).await;
    has_the_write(&nodes[2]).await;
    assert!(nodes[2].status().incarnation == member && lists(&nodes[0], &nodes[2], "voter"));
    assert!(!old.needs_repair());
    shut_down(nodes.into_iter().chain([old])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_running_member_stops_and_raises_an_alarm_while_it_runs() {
    let (three, mut nodes) = Three::start(true).await;
    shut_down(nodes.pop()).await;
    clone_volume(&three.places.directory(3), &three.places.directory(4));
    nodes.push(start(three.config(3)).await);
    has_the_write(&nodes[2]).await;
    let alarms = || nodes.iter().flat_map(|node| node.report().duplicates).collect::<Vec<_>>();
    assert_eq!(alarms(), [], "a restart raises no alarm");

    let clone = start(three.elsewhere(3)).await;
    let why = until_failure(&clone, FailureKind::Duplicate).await;
    assert!(why.contains("two processes run as node 3"), "{why}");
    let alarm = alarms().pop().expect("a member reports the copy");
    assert_eq!((alarm.node, &*alarm.refused_address), (3, three.places.address(4)));
    has_the_write(&nodes[2]).await;
    assert!(!clone.needs_repair());
    assert!(clone.shutdown().await.is_err());
    until("the alarm ends", || alarms().is_empty()).await;
    shut_down(nodes).await;
}

/// Fails every fsync of the log once it is set.
struct Broken(AtomicBool);

impl Fault for Broken {
    fn at(&self, step: Step) -> Result<(), Error> {
        let fails = step == Step::SyncLog && self.0.load(Ordering::SeqCst);
        if fails { Err(Error::backend("the disk is broken")) } else { Ok(()) }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_process_leaves_its_identity_to_a_healthy_one_on_its_data() {
    let (three, mut nodes) = Three::start(false).await;
    shut_down(nodes.pop()).await;
    let (dir, fault) = (three.places.directory(3), Arc::new(Broken(AtomicBool::new(false))));
    let engine = FaultyEngine { engine: FileStorageEngine::open(dir.join("log")).unwrap(), fault: Arc::clone(&fault) };
    let machine = KvStateMachine::new(FileKvStore::open(dir.join("kv")).unwrap()).unwrap();
    let failing = builder(three.config(3)).storage_engine(Arc::new(engine)).state_machine(Arc::new(machine));
    let failing = failing.start().await.unwrap();
    has_the_write(&failing).await;
    fault.0.store(true, Ordering::SeqCst);
    eventually(|| nodes[0].put("later", "yes")).await;
    let has_reported = || failing.report().events.iter().any(|event| event.text.contains("has a problem"));
    until("the node reports its failure", has_reported).await;
    assert!(failing.status().failure.unwrap().contains("the disk is broken"));

    clone_volume(&dir, &three.places.directory(4));
    nodes.push(start(three.elsewhere(3)).await);
    assert_eq!(eventually(|| nodes[2].get("later")).await.value.unwrap(), "yes");
    assert!(nodes.iter().all(|node| node.report().duplicates.is_empty()));
    assert!(failing.shutdown().await.is_err());
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_is_emptied_while_it_rejoins_votes_again_after_all_nodes_have_restarted() {
    let (three, mut nodes) = Three::start(true).await;
    shut_down(nodes.pop()).await;
    // The snapshot cannot arrive at this rate, so the new incarnation stays a learner.
    for id in [1, 2] {
        shut_down([nodes.remove(0)]).await;
        let mut slow = three.config(id);
        slow.snapshot.transfer_bytes_per_s = 10_000;
        nodes.push(start(slow).await);
    }
    for key in 0..20 {
        eventually(|| nodes[0].put(format!("{key}"), vec![key; 100_000])).await;
    }
    let purge = async |nodes: &[Node]| {
        for (node, other) in [(&nodes[0], 2), (&nodes[1], 1)] {
            // A leader keeps its log for a member that went down during a transfer.
            make_leader(node, other).await;
            purge_beyond(node, node.status().last).await;
        }
    };
    purge(&nodes).await;
    fs::remove_dir_all(three.places.directory(3)).unwrap();
    nodes.push(start(three.config(3)).await);
    until("the node is a learner", || nodes[..2].iter().all(|at| lists(at, &nodes[2], "learner"))).await;
    until("the node is welcomed", || nodes[2].status().cluster != 0).await;
    shut_down(nodes.pop()).await;
    fs::remove_dir_all(three.places.directory(3)).unwrap();
    purge(&nodes).await;
    shut_down(nodes).await;

    let nodes = [start(three.config(1)).await, start(three.config(2)).await, start(three.config(3)).await];
    until_it_votes(&nodes[2]).await;
    until("the promotion is forgotten", || (1..=3).all(|id| !three.places.directory(id).join("PROMOTIONS").exists()))
        .await;
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_voter_that_was_added_back_as_a_learner_stays_one_when_it_is_emptied() {
    let (three, mut nodes) = Three::start(true).await;
    three.supersede_third(&mut nodes).await;
    // Until then, the node's own request for its promotion may be in flight, and would race with the next two operations.
    until("the first repair is complete", || three.places.directory(3).join("REPAIRS").exists()).await;
    operate(&nodes[0], Operation::Remove { node: 3 }).await;
    let address = three.places.address(3).to_owned();
    operate(&nodes[0], Operation::AddLearner { node: 3, address, promote: false }).await;
    shut_down(nodes.pop()).await;
    fs::remove_dir_all(three.places.directory(3)).unwrap();
    nodes.push(start(three.config(3)).await);
    has_the_write(&nodes[2]).await;
    until("the repair is complete", || three.places.directory(3).join("REPAIRS").exists()).await;
    assert!(lists(&nodes[2], &nodes[2], "learner"));
    until("no promotion is pending", || (1..=3).all(|id| !three.places.directory(id).join("PROMOTIONS").exists()))
        .await;
    has_the_write(&nodes[2]).await;
    assert!(lists(&nodes[2], &nodes[2], "learner"));
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_replays_an_old_promotion_does_not_promote_a_demoted_member() {
    let (three, mut nodes) = Three::start(false).await;
    three.supersede_third(&mut nodes).await;
    let is_pending = |id| three.places.directory(id).join("PROMOTIONS").exists();
    until("the promotion is forgotten", || !(1..=3).any(is_pending)).await;
    operate(&nodes[0], Operation::Remove { node: 3 }).await;
    let address = three.places.address(3).to_owned();
    operate(&nodes[0], Operation::AddLearner { node: 3, address, promote: false }).await;
    shut_down([nodes.remove(0)]).await;
    // The state that a crash before the first checkpoint leaves.
    fs::remove_dir_all(three.places.directory(1).join("kv")).unwrap();
    nodes.insert(0, start(three.config(1)).await);
    make_leader(&nodes[0], 1).await;
    has_the_write(&nodes[0]).await;
    assert!(!is_pending(1) && lists(&nodes[0], &nodes[2], "learner"));
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_change_does_not_affect_the_next_incarnation_of_its_member() {
    let (three, mut nodes) = Three::start(false).await;
    let former = nodes[2].status().incarnation;
    operate(&nodes[0], Operation::Remove { node: 3 }.pinned(former)).await;
    shut_down(nodes.pop()).await;
    let mut learner = three.elsewhere(3).join(three.places.address(1));
    learner.cluster.learner = true;
    nodes.push(start(learner).await);
    has_the_write(&nodes[2]).await;

    let moved = Operation::Move { node: 3, address: three.places.address(3).to_owned() };
    for delayed in [Operation::Promote { node: 3 }, Operation::Remove { node: 3 }, moved, three.replace(3, 4)] {
        let refusal = eventually(|| async {
            match nodes[1].operate(delayed.clone().pinned(former)).await.unwrap_err() {
                refusal @ d_engine::ClientError::Rejected { .. } => Ok(refusal.to_string()),
                error => Err(error),
            }
        });
        assert!(refusal.await.contains("node 3 was replaced or added again"), "{delayed:?}");
    }
    assert!(lists(&nodes[0], &nodes[2], "learner"));

    let add = Operation::AddLearner { node: 3, address: three.places.address(4).to_owned(), promote: false };
    let added = eventually(|| nodes[1].operate(add.clone())).await;
    assert_eq!(added.incarnation, nodes[2].status().incarnation);
    operate(&nodes[1], Operation::Promote { node: 3 }.pinned(added.incarnation)).await;
    until_it_votes(&nodes[2]).await;
    shut_down(nodes).await;
}
