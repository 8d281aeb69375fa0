//! An application gets out of a full quota and a wrong clock by itself, and a node copes with its host program.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use d_engine::access::AccessToken;
use d_engine::app::{App, Context, Handle, Progress, Retention, Table, View};
use d_engine::cluster::{BootClock, Clock};
use d_engine::key_value::{Reason, Watch};
use d_engine::{Client, ClientError, Node, NodeConfig};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const WITHIN: Duration = Duration::from_secs(60);
const JOBS: Table<u64, String> = Table::new("jobs");
/// The migration doubles the data.
const COPIES: Table<u64, String> = Table::new("copies");

#[derive(Serialize, Deserialize)]
enum Command {
    Push { bytes: usize },
    PushLater(usize),
    Emit(usize),
    Pop,
    StartSlowTimers,
    Sleep,
}

struct Queue<const VERSION: u32>;

impl<const VERSION: u32> App for Queue<VERSION> {
    const NAME: &str = "queue";
    const VERSION: u32 = VERSION;
    const RETENTION: Retention =
        Retention::DEFAULT.idempotency_keys(Duration::from_secs(3)).results(Duration::from_secs(1), 0);
    type Command = Command;
    type Output = Option<String>;
    type Error = ();
    type Query = ();
    type Answer = u64;
    type Event = String;

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> Result<Option<String>, ()> {
        let id = cx.random();
        match command {
            Command::Push { bytes } => cx.put(JOBS, &id, &"x".repeat(bytes)),
            Command::PushLater(bytes) => {
                cx.schedule(&id.to_string(), cx.now() + Duration::from_millis(20), Command::Push { bytes })
            }
            Command::Emit(bytes) => cx.emit("x".repeat(bytes)),
            Command::Pop => {
                let Some((id, job)) = cx.range(JOBS, .., 1).pop() else { return Ok(None) };
                cx.remove(JOBS, &id);
                cx.remove(COPIES, &id);
                return Ok(Some(job));
            }
            Command::StartSlowTimers => {
                (0..1_000).for_each(|name: u32| cx.schedule(&name.to_string(), cx.now(), Command::Sleep))
            }
            Command::Sleep => std::thread::sleep(Duration::from_millis(100)),
        }
        Ok(None)
    }

    /// Follows a cycle for ever.
    fn query(view: &View<'_>, (): ()) -> u64 {
        let frame = std::hint::black_box([1_u8; 32 << 10]);
        if view.get(JOBS, &0).is_some() {
            0
        } else {
            Self::query(view, ()) + u64::from(std::hint::black_box(&frame)[0])
        }
    }

    fn migrate(cx: &mut Context<'_, Self>, _: u32) -> Progress {
        let last = cx.range_reversed(COPIES, .., 1).pop().map(|(id, _)| id);
        let jobs = cx.scan(JOBS).after(last).take(4);
        jobs.iter().for_each(|(id, job)| cx.put(COPIES, id, job));
        if jobs.is_empty() { Progress::Done } else { Progress::More }
    }
}

fn config(dir: &tempfile::TempDir) -> NodeConfig {
    let mut config = NodeConfig::for_dir(dir.path()).listen("127.0.0.1:0").request_timeout_ms(30_000);
    config.limits.max_data_bytes = Some(1 << 20);
    config
}

async fn start<const VERSION: u32>(dir: &tempfile::TempDir) -> (Node, Handle<Queue<VERSION>>) {
    let node = Node::builder(config(dir)).app::<Queue<VERSION>>().start().await.unwrap();
    (node.clone(), Handle::new(&node))
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !holds().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WITHIN, poll).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_application_can_always_be_drained() {
    let first = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse::<u64>().unwrap());
    let walk = async |seed| {
        let (dir, mut random, mut refusals) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(seed), 0);
        let (node, queue) = start::<1>(&dir).await;
        while refusals < 5 {
            let bytes = random.usize(..60_000);
            let command =
                random.choice([Command::Push { bytes }, Command::PushLater(bytes), Command::Emit(bytes)]).unwrap();
            let called = if random.bool() {
                queue.call(command).await
            } else {
                queue.call_once(random.u64(..).to_string(), command).await
            };
            assert!(
                matches!(called, Ok(_) | Err(ClientError::Rejected { why: Reason::QuotaExceeded { .. } })),
                "seed {seed}: {called:?}"
            );
            refusals += u32::from(called.is_err());
        }
        node.shutdown().await.unwrap();
        let (node, queue) = start::<2>(&dir).await;
        if seed % 2 == 0 {
            queue.upgrade().await.unwrap();
        }
        // Each worker takes one job, and leaves its result behind.
        loop {
            let options = d_engine::ClientOptions::default().timeout(WITHIN);
            let worker = Handle::<Queue<2>>::new(&Client::with_options(node.listen_address(), options).unwrap());
            let popped = worker.call_once(random.u64(..).to_string(), Command::Pop).await;
            if !matches!(popped, Ok(Ok(Some(_)))) {
                break;
            }
        }
        let left = node.count(d_engine::Range::prefix("app/queue/jobs/")).await.unwrap().count;
        assert!(left <= 8, "seed {seed}: {left} jobs are left, more than the waiting timers can have pushed");
        until(async || queue.call(Command::Push { bytes: 300_000 }).await.is_ok()).await;
    };
    futures_util::future::join_all((first..first + 4).map(walk)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_timers_do_not_starve_calls() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, queue) = start::<1>(&dir).await;
    queue.call(Command::StartSlowTimers).await.unwrap().unwrap();
    sleep(Duration::from_millis(300)).await;
    assert_eq!(queue.call(Command::Pop).await, Ok(Ok(None)));
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_recursion_and_a_mistyped_field_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let (node, queue) = start::<1>(&dir).await;
    assert!(queue.query(()).await.unwrap_err().to_string().contains("recursion"));
    let refused = node.app_call("queue", &b"\x81\xa4Push\x81\xa5bytes\xa1x"[..]).await.unwrap_err();
    assert!(refused.to_string().contains("Push.bytes"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn timers_fire_after_a_clock_is_set_back() {
    struct Shifted(AtomicU64);
    impl Clock for Shifted {
        fn now(&self) -> Duration {
            BootClock.now()
        }
        fn wall(&self) -> SystemTime {
            SystemTime::now() + Duration::from_secs(self.0.load(SeqCst))
        }
    }
    let (dir, clock) = (tempfile::tempdir().unwrap(), Arc::new(Shifted(86_400.into())));
    let node =
        Node::builder(config(&dir)).clock(Arc::<Shifted>::clone(&clock)).app::<Queue<1>>().start().await.unwrap();
    let queue = Handle::<Queue<1>>::new(&node);
    queue.call(Command::Pop).await.unwrap().unwrap();
    clock.0.store(0, SeqCst);
    queue.call(Command::PushLater(1)).await.unwrap().unwrap();
    until(async || queue.call(Command::Pop).await == Ok(Ok(Some("x".into())))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_and_its_watch_follow_the_token_file() {
    let dir = tempfile::tempdir().unwrap();
    let (node, file) = (start::<1>(&dir).await.0, dir.path().join("token"));
    let [old, new] = ["admin"; 2].map(|user| AccessToken::generate(user).unwrap());
    node.access_on(&old).await.unwrap();
    std::fs::write(&file, old.reveal()).unwrap();
    let client = Client::new(node.listen_address()).unwrap().with_token_file(&file).unwrap();
    client.put("k", "old").await.unwrap();
    let mut watcher = client.watch(Watch::key("k")).await.unwrap();
    node.access_rotate(&new, None, Duration::ZERO).await.unwrap();
    std::fs::write(&file, new.reveal()).unwrap();
    until(async || client.put("k", "new").await.is_ok()).await;
    timeout(WITHIN, watcher.next()).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_cancelled_start_can_be_retried_and_a_relative_path_is_resolved() {
    for ms in [0, 1, 3, 9] {
        let dir = tempfile::tempdir().unwrap();
        let up = "../".repeat(std::env::current_dir().unwrap().components().count());
        let path = format!("{up}{}", dir.path().display());
        drop(timeout(Duration::from_millis(ms), d_engine::start(&path)).await);
        assert!(d_engine::start(&path).await.unwrap().config().node.data_dir.is_absolute());
    }
}

#[test]
fn a_node_fails_when_its_runtime_ends() {
    let (dir, runtime) = (tempfile::tempdir().unwrap(), || tokio::runtime::Runtime::new().unwrap());
    let (node, _) = runtime().block_on(start::<1>(&dir));
    let failure = runtime().block_on(async { timeout(WITHIN, node.failed()).await }).unwrap();
    assert!(failure.to_string().contains("runtime") && node.readiness().is_err(), "{failure}");
}
