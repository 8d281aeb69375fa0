//! A node whose storage or state machine fails stops, reports the cause, and acknowledges nothing more.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use d_engine::command::KvCommand;
use d_engine::key_value::{Watch, Watcher};
use d_engine::mem::{MemKvStore, MemStorageEngine};
use d_engine::{ClientError, Error, KvStateMachine, Node, NodeConfig};

use crate::support::faulty::{self, Faulty, FaultyEngine, Step};
use crate::support::{WITHIN, builder, ready};

#[derive(Clone, Copy, Default)]
enum Fault {
    #[default]
    Error,
    Panic,
    /// No space for entries.
    Full,
}

/// A fault that begins when the trap is sprung.
#[derive(Default)]
struct Trap {
    fault: Fault,
    sprung: AtomicBool,
    never_waits: bool,
}

impl Trap {
    fn new(fault: Fault) -> Arc<Self> {
        Arc::new(Self { fault, ..Self::default() })
    }
}

impl faulty::Fault for Trap {
    fn at(&self, step: Step) -> Result<(), Error> {
        match (self.fault, step) {
            _ if !self.sprung.load(Ordering::SeqCst) => Ok(()),
            (Fault::Full, Step::Append | Step::Apply) => Err(Error::NoSpace { doing: "writing so much".into() }),
            (Fault::Error, Step::SyncLog | Step::Apply) => Err(Error::corrupt("the third plate of the drive")),
            (Fault::Panic, Step::SyncLog | Step::Apply) => panic!("the drive is on fire"),
            _ => Ok(()),
        }
    }

    fn machine_never_waits(&self) -> bool {
        self.never_waits
    }
}

async fn node(disk: Arc<Trap>, machine: Arc<Trap>) -> Node {
    let machine = Faulty { inner: Arc::new(KvStateMachine::new(MemKvStore::new()).unwrap()), fault: machine };
    // Longer than `WITHIN`: a call that waits for its deadline fails the test.
    let node = builder(NodeConfig::for_dir("unused").request_timeout_ms(120_000))
        .storage_engine(Arc::new(FaultyEngine { engine: MemStorageEngine::new(), fault: disk }))
        .state_machine(Arc::new(machine));
    ready(node).await
}

fn put() -> Bytes {
    KvCommand::Put { key: "key".into(), value: "value".into() }.encode()
}

/// Writes until one is refused for lack of space. Those that come before this is known wait with the first.
async fn wait_until_refused(node: &Node) {
    let refused = async {
        loop {
            let write = tokio::time::timeout(Duration::from_millis(100), node.propose(put())).await;
            if let Ok(Err(ClientError::Unavailable { why })) = write {
                assert!(why.contains("no space left") && why.contains("writing so much"), "{why}");
                return;
            }
        }
    };
    tokio::time::timeout(WITHIN, refused).await.expect("writes are refused");
}

async fn check_failed(node: &Node, mut watcher: Watcher, cause: &str) {
    let begun = std::time::Instant::now();
    let (failure, write) = tokio::join!(biased; tokio::time::timeout(WITHIN, node.failed()), node.propose(put()));
    assert_eq!(write.unwrap_err(), ClientError::Unknown, "its fate is not known");
    for failure in [failure.expect("the failure is reported"), node.failed().await] {
        assert!(failure.to_string().contains(cause), "{failure}");
    }
    let why = loop {
        match node.propose(put()).await.unwrap_err() {
            ClientError::Unavailable { why } => break why,
            // The panic has not been noticed yet.
            ClientError::Unknown => {}
            other => panic!("{other:?}"),
        }
    };
    assert!(why.contains(cause), "{why}");
    let error = node.read_key("key").await.unwrap_err();
    let ClientError::Unavailable { why } = &error else { panic!("{error:?}") };
    assert!(why.contains(cause), "{why}");
    assert!(begun.elapsed() < WITHIN, "no caller waits for its deadline");
    let status = node.status();
    assert_eq!(status.role, "failed");
    assert!(status.failure.unwrap().contains(cause));
    let ended = async {
        loop {
            match watcher.next().await {
                Ok(_) => {}
                Err(error) => return error,
            }
        }
    };
    let ended = tokio::time::timeout(WITHIN, ended).await.expect("no watch stays open and silent");
    assert!(matches!(&ended, ClientError::Unavailable { why } if why.contains(cause)), "{ended}");
    let error = node.shutdown().await.unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync_stops_the_node_and_names_the_cause() {
    for (fault, cause) in [(Fault::Error, "the third plate"), (Fault::Panic, "panicked: see the node's log")] {
        let trap = Trap::new(fault);
        let node = node(trap.clone(), Trap::new(Fault::Error)).await;
        node.propose(put()).await.unwrap();
        let watcher = node.watch(Watch::all()).await.unwrap();
        trap.sprung.store(true, Ordering::SeqCst);
        check_failed(&node, watcher, cause).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_apply_stops_the_node_and_names_the_cause() {
    for (fault, cause) in [(Fault::Error, "the third plate"), (Fault::Panic, "panicked: see the node's log")] {
        let trap = Trap::new(fault);
        let node = node(Trap::new(Fault::Error), trap.clone()).await;
        node.propose(put()).await.unwrap();
        let watcher = node.watch(Watch::all()).await.unwrap();
        trap.sprung.store(true, Ordering::SeqCst);
        check_failed(&node, watcher, cause).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_writes_with_the_cause_serves_reads_and_recovers_by_itself() {
    let trap = Trap::new(Fault::Full);
    let node = node(trap.clone(), Trap::new(Fault::Error)).await;
    node.propose(put()).await.unwrap();
    trap.sprung.store(true, Ordering::SeqCst);
    let (waited, ()) = tokio::join!(node.propose(put()), async {
        wait_until_refused(&node).await;
        assert!(node.read_key("key").await.is_ok(), "reads go on");
        assert!(futures_util::FutureExt::now_or_never(node.failed()).is_none(), "a full disk is not a failure");
        let failure = node.status().failure.unwrap_or_default();
        assert!(
            failure.starts_with("writes are blocked: no space left") && failure.contains("writing so much"),
            "{failure}"
        );
        trap.sprung.store(false, Ordering::SeqCst);
    });
    assert!(waited.is_ok(), "what waited for space is written: {waited:?}");
    node.propose(put()).await.unwrap();
    assert_eq!(node.status().failure, None);
    node.shutdown().await.unwrap();
}

/// On the apply thread, and on the thread that commits.
#[tokio::test(flavor = "multi_thread")]
async fn a_state_machine_without_space_gets_its_entries_again_until_it_takes_them() {
    for never_waits in [false, true] {
        let trap = Arc::new(Trap { fault: Fault::Full, never_waits, ..Trap::default() });
        let node = node(Trap::new(Fault::Error), trap.clone()).await;
        for _ in 0..10 {
            node.propose(put()).await.unwrap();
        }
        trap.sprung.store(true, Ordering::SeqCst);
        let (waited, ()) = tokio::join!(node.propose(put()), async {
            wait_until_refused(&node).await;
            trap.sprung.store(false, Ordering::SeqCst);
        });
        assert!(waited.is_ok(), "what waited for space is applied: {waited:?}");
        node.propose(put()).await.unwrap();
        assert!(node.read_key("key").await.is_ok());

        trap.sprung.store(true, Ordering::SeqCst);
        let lost = tokio::time::timeout(Duration::from_millis(300), node.propose(put())).await;
        assert!(!matches!(lost, Ok(Ok(_))), "{lost:?}");
        let ended = tokio::time::timeout(WITHIN, node.shutdown()).await;
        assert!(matches!(ended, Ok(Ok(()))), "a full disk keeps no node from stopping: {ended:?}");
    }
}
