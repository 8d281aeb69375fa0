//! Applications that are non-deterministic, hang, crash, fill the quota or change between builds.

use std::collections::HashMap;
use std::fmt::Debug;
use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, SystemTime};

use d_engine::access::{AccessRights, AccessToken, KeySpan};
use d_engine::app::{App, Caller, Context, Handle, Progress, Table, View};
use d_engine::cluster::{AppReport, CheckVerdict};
use d_engine::command::{AppEdit, AppSubmission, KvCommand};
use d_engine::config::Engine;
use d_engine::testing::Cluster;
use d_engine::{Client, ClientError, Node, NodeConfig};
use serde::{Deserialize, Serialize};

use crate::support::{client_of, eventually, ready, stable_leader, until};

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    /// Returns the new count.
    Count,
    Noise,
    Who,
    /// Blocks its thread for good. The number makes it another command.
    Hang(u8),
    /// Reads rows forever.
    Spin(u8),
    Overflow,
    Lossy,
    Later(Box<Command>),
    Push {
        jobs: u64,
        len: usize,
    },
    Claim,
    Finish(u64),
}

const COUNT: Table<(), u64> = Table::new("count");
const WAITING: Table<u64, String> = Table::new("waiting");
const CLAIMED: Table<u64, String> = Table::new("claimed");

/// The migration to version 2 adds the lengths of the waiting jobs to the count. Version 3 no longer has it.
struct Unruly<const VERSION: u32 = 1, const ON_LEADER: bool = true>;

impl<const VERSION: u32, const ON_LEADER: bool> App for Unruly<VERSION, ON_LEADER> {
    const NAME: &str = "unruly";
    const VERSION: u32 = VERSION;
    const OLDEST_VERSION: u32 = if VERSION == 3 { 2 } else { 1 };
    const RUNS_ON_LEADER: bool = ON_LEADER;
    type Command = Command;
    type Output = String;
    type Error = ();
    type Query = Command;
    type Answer = u64;
    type Event = String;

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> Result<String, ()> {
        let count = Self::query(cx, command.clone());
        match command {
            Command::Noise => {
                let noise: HashMap<_, _> = (0..20u8).map(|key| (key, (fastrand::u64(..), SystemTime::now()))).collect();
                cx.put(Table::<(), _>::new("noise"), &(), &noise);
            }
            Command::Who => return Ok(format!("{:?}", cx.caller())),
            Command::Lossy => cx.put(Table::<(), Option<Option<u8>>>::new("lossy"), &(), &Some(None)),
            Command::Later(command) => cx.schedule(&count.to_string(), cx.now(), *command),
            Command::Push { jobs, len } => {
                (0..jobs).for_each(|job| cx.put(WAITING, &(count + job), &"x".repeat(len)));
                cx.emit("x".repeat(len));
            }
            Command::Claim => {
                let (id, job) = cx.range(WAITING, .., 1).pop().ok_or(())?;
                cx.remove(WAITING, &id);
                cx.put(CLAIMED, &id, &job);
                cx.schedule(&id.to_string(), cx.now() + Duration::from_secs(3600), Command::Finish(id));
                cx.emit(job);
                return Ok(id.to_string());
            }
            Command::Finish(id) => assert!(cx.remove(CLAIMED, &id) && cx.cancel(&id.to_string())),
            _ => {}
        }
        cx.put(COUNT, &(), &(count + 1));
        Ok((count + 1).to_string())
    }

    fn query(view: &View<'_>, query: Command) -> u64 {
        fn depth(levels: u64) -> u64 {
            if levels == 0 { 0 } else { black_box([depth(levels - 1); 64])[0] }
        }
        loop {
            match query {
                Command::Hang(_) => std::thread::park(),
                Command::Spin(_) => _ = view.get(COUNT, &()),
                Command::Overflow => return depth(u64::MAX),
                _ => return view.get(COUNT, &()).unwrap_or(0),
            }
        }
    }

    fn since(command: &Command) -> u32 {
        if matches!(command, Command::Noise) { VERSION } else { 1 }
    }

    fn migrate(cx: &mut Context<'_, Self>, _: u32) -> Progress {
        let Some((id, job)) = cx.range(WAITING, .., 1).pop() else { return Progress::Done };
        cx.remove(WAITING, &id);
        cx.put(COUNT, &(), &(Self::query(cx, Command::Count) + job.len() as u64));
        Progress::More
    }
}

fn limited(config: NodeConfig, command_ms: u64) -> NodeConfig {
    let mut config = config.request_timeout_ms(60_000);
    config.limits.app_command_timeout_ms = command_ms;
    config
}

fn config(dir: &Path) -> NodeConfig {
    limited(NodeConfig::for_dir(dir), 60_000)
}

async fn start<A: App>(config: NodeConfig) -> (Node, Handle<A>) {
    let node = ready(Node::builder(config).app::<A>()).await;
    let handle = Handle::new(&node);
    (node, handle)
}

async fn call<A: App<Command = Command, Output = String, Error = ()>>(app: &Handle<A>, command: Command) -> String {
    app.call(command).await.unwrap().unwrap()
}

fn report(node: &Node) -> AppReport {
    node.report().app.unwrap()
}

#[track_caller]
fn assert_fails<T: Debug>(result: Result<T, ClientError>, cause: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_equal_after_non_deterministic_and_large_commands() {
    let cluster =
        Cluster::builder(3).app::<Unruly>().configure(|config| limited(config, 60_000)).start().await.unwrap();
    for node in cluster.nodes() {
        let app = Handle::<Unruly>::new(&node);
        call(&app, Command::Noise).await;
        assert_eq!(call(&app, Command::Who).await, "Local");
        assert_eq!(app.call_once("large", Command::Push { jobs: 12, len: 1 << 20 }).await, Ok(Ok("2".into())));
        assert_fails(app.call(Command::Lossy).await, "would be read back as a different one");
        assert_fails(Handle::<Unruly<2>>::new(&node).call(Command::Noise).await, "requires version 2");
    }
    cluster.digests_agree().await.unwrap();
    let node = cluster.any();
    assert!(matches!(eventually(|| node.verify()).await.verdict, CheckVerdict::Equal | CheckVerdict::Incomplete));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endless_command_or_timer_fails_alone_and_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let (node, app) = start::<Unruly>(limited(config(dir.path()), 500)).await;
    let (before, endless, after) =
        tokio::join!(call(&app, Command::Count), app.call(Command::Spin(0)), call(&app, Command::Count));
    assert!(before != after && app.query(Command::Count).await == Ok(2));
    assert_fails(endless, "the command 'Spin' did not return within 500 ms");
    assert!(report(&node).problems[0].contains("the command 'Spin'"));
    assert_fails(app.call(Command::Spin(0)).await, "did not return");
    assert_fails(app.call(Command::Spin(0)).await, "timed out 2 times in a row");

    call(&app, Command::Later(Command::Hang(0).into())).await;
    call(&app, Command::Later(Command::Count.into())).await;
    until("the timer is parked", || report(&node).parked_timers == 1).await;
    assert_eq!(call(&app, Command::Count).await, "6");
    node.shutdown().await.unwrap();
    drop((node, app));
    let (_node, app) = start::<Unruly>(config(dir.path())).await;
    assert_eq!(call(&app, Command::Count).await, "7", "the stuck threads do not keep the directory open");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_too_many_stuck_threads_hands_over() {
    let cluster = Cluster::builder(3).app::<Unruly>().configure(|config| limited(stable_leader(config), 300));
    let cluster = cluster.start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let app = Handle::<Unruly>::new(&leader);
    for number in 0..8 {
        assert_fails(app.call(Command::Hang(number)).await, "did not return");
    }
    assert_eq!(call(&app, Command::Count).await, "1");
    assert!(report(&leader).cannot_execute && !leader.is_leader());
}

#[tokio::test]
async fn endless_queries_and_commands_delay_no_write_on_a_single_thread_and_a_store_without_views() {
    let dir = tempfile::tempdir().unwrap();
    let (node, app) =
        start::<Unruly>(config(dir.path()).engine(Engine::Sled).listen("127.0.0.1:0").request_timeout_ms(3000)).await;
    eventually(|| app.call_once("first", Command::Count)).await.unwrap();
    let (local, remote) = (app.clone(), Handle::<Unruly>::new(&client_of(&node)));
    let _others =
        tokio::spawn(async move { tokio::join!(local.call(Command::Hang(0)), remote.query(Command::Hang(0))) });
    assert_fails(app.query(Command::Hang(0)).await, "the query 'Hang' did not return within 3000 ms");
    until("the status names it", || report(&node).problems.iter().any(|text| text.contains("the query 'Hang'"))).await;
    eventually(|| node.put("k", "v")).await;
    assert_eq!(eventually(|| app.query(Command::Count)).await, 1);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_stack_overflow_is_refused_after_four_crashes() {
    const DIR: &str = "OVERFLOWING_NODE";
    if let Some(dir) = std::env::var_os(DIR) {
        let (_node, app) = start::<Unruly>(config(dir.as_ref())).await;
        assert_fails(app.call(Command::Overflow).await, "the command 'Overflow' crashed the leader");
        return assert_eq!(call(&app, Command::Count).await, "1");
    }
    let dir = tempfile::tempdir().unwrap();
    for crashes in [true, true, true, true, false] {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.arg("a_retried_stack_overflow").env(DIR, dir.path().join("node")).current_dir(&dir);
        let output = child.output().unwrap();
        let has_overflowed = String::from_utf8_lossy(&output.stderr).contains("overflowed its stack");
        assert_eq!((has_overflowed, output.status.success()), (crashes, !crashes), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_can_be_drained() {
    let mut config = config("unused".as_ref()).engine(Engine::Mem);
    config.limits.max_data_bytes = Some(1 << 20);
    let (_node, app) = start::<Unruly>(config).await;
    let push = || app.call(Command::Push { jobs: 1, len: 10_000 });
    let pushed = futures_util::future::join_all((0..300).map(|_| push())).await.into_iter().flatten().count();
    assert!((70..105).contains(&pushed), "{pushed} jobs, whose events must have yielded");
    let mut claimed = Vec::new();
    while let Ok(id) = app.call(Command::Claim).await.unwrap() {
        claimed.push(id.parse().unwrap());
    }
    assert_eq!(claimed.len(), pushed);
    for id in claimed {
        call(&app, Command::Finish(id)).await;
    }
    push().await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_can_forge_neither_its_identity_nor_effects_and_only_an_admin_can_edit() {
    let (node, _) = start::<Unruly>(config("unused".as_ref()).engine(Engine::Mem).listen("127.0.0.1:0")).await;
    let who = async |client: &Client, claimed| {
        let mut call = AppSubmission::new(&b"\xa3Who"[..]);
        call.caller = claimed;
        String::from_utf8_lossy(&client.propose(call.into_command("unruly".into()).encode()).await.unwrap().response)
            .into_owned()
    };
    let client = client_of(&node);
    assert!(who(&client, Caller::Timer).await.ends_with("Anonymous"));
    let effects = KvCommand::AppEffects { base: 1, next: 2, part: 0, is_last: true, effects: "".into() };
    assert_fails(client.propose(effects.encode()).await, "only the leader");
    node.access_on(&AccessToken::generate("root").unwrap()).await.unwrap();
    let token = node.access_grant("ann", AccessRights::none().write(KeySpan::prefix("app/unruly/"))).await;
    let client = client.with_token(token.unwrap().unwrap());
    for claimed in [Caller::Anonymous, Caller::Local, Caller::User("root".into())] {
        assert!(who(&client, claimed).await.ends_with("User(\"ann\")"));
    }
    assert_fails(client.app_edit("unruly", AppEdit::DeleteRow { key: "count/".into() }).await, "admin");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_waits_for_the_repair_of_a_bad_row_and_resumes_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let set = |id: u64, value: &'static [u8]| AppEdit::SetRow {
        key: [b"waiting/", &id.to_be_bytes()[..]].concat().into(),
        value: value.into(),
    };
    {
        let (node, app) = start::<Unruly>(config(dir.path())).await;
        call(&app, Command::Push { jobs: 10, len: 1 }).await;
        for id in [0, 5] {
            assert_eq!(node.app_edit("unruly", set(id, b"\xc0")).await.unwrap().unwrap(), &b"\xa1x"[..]);
        }
        node.shutdown().await.unwrap();
    }
    {
        let (node, app) = start::<Unruly<2>>(config(dir.path())).await;
        assert_fails(app.upgrade().await, "panicked");
        assert_eq!(report(&node).active_version, 1);
        node.app_edit("unruly", set(0, b"\xa1x")).await.unwrap();
        assert_eq!(app.upgrade().await, Ok(2));
        until("it is stuck", || {
            report(&node).problems.iter().any(|text| text.contains("the migration cannot continue"))
        })
        .await;
        node.shutdown().await.unwrap();
    }
    {
        let node = Node::builder(config(dir.path())).app::<Unruly<3>>().start().await.unwrap();
        until("it is not ready", || {
            node.service().readiness().is_err_and(|why| why.contains("requires version 2 or later"))
        })
        .await;
        node.shutdown().await.unwrap();
    }
    let (node, app) = start::<Unruly<2>>(config(dir.path())).await;
    let (count, seen, _) =
        tokio::join!(call(&app, Command::Count), app.query(Command::Count), node.app_edit("unruly", set(5, b"\xa1x")));
    assert!(count == "12" && seen.unwrap() >= 11, "both wait for the migration");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_can_opt_out_and_in_again() {
    let dir = tempfile::tempdir().unwrap();
    {
        let (node, app) = start::<Unruly>(config(dir.path())).await;
        call(&app, Command::Push { jobs: 3, len: 1 }).await;
        node.shutdown().await.unwrap();
    }
    {
        let (node, app) = start::<Unruly<2, false>>(config(dir.path())).await;
        assert_eq!((app.upgrade().await, report(&node).is_on_leader), (Ok(2), false));
        assert_eq!(call(&app, Command::Count).await, "5", "every replica has run the migration");
        assert_fails(app.call_once("key", Command::Count).await, "runs on the leader");
        assert_eq!(
            node.app_edit("unruly", AppEdit::DeleteRow { key: "count/".into() }).await.unwrap().unwrap(),
            &[5][..]
        );
        node.shutdown().await.unwrap();
    }
    let (node, app) = start::<Unruly<2>>(config(dir.path())).await;
    let last = node.status().last;
    until("a snapshot covers the old commands", || report(&node).is_on_leader && node.status().snapshot >= Some(last))
        .await;
    assert_eq!(app.call_once("key", Command::Count).await, Ok(Ok("1".into())));
}

#[test]
fn a_second_application_is_refused() {
    let built = Node::builder(config("unused".as_ref())).app::<Unruly>().app::<Unruly<2>>().build();
    assert!(built.err().unwrap().to_string().contains("a cluster runs one application"));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_effects_respect_small_limits_on_entries() {
    let mut config = config("unused".as_ref()).engine(Engine::Mem);
    (config.limits.max_value_bytes, config.raft.max_unapplied_bytes) = (32 << 10, 1 << 20);
    let (_node, app) = start::<Unruly>(config).await;
    assert_eq!(call(&app, Command::Push { jobs: 100, len: 100_000 }).await, "1");
}
