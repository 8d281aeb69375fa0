//! The README's programs and the binary, as separate processes.

use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use d_engine_harness::processes::{Lifetime, LocalCluster, Process, free_ports, log_tails};

const PROGRAM: &str = env!("CARGO_BIN_EXE_windows-programs");
const HANG_GUARD: Duration = Duration::from_secs(120);

#[test]
fn the_programs_of_the_readme_run_on_new_and_on_existing_data() {
    let dir = tempfile::tempdir().unwrap();
    for (program, data) in [("readme-1", "data"), ("job-queue", "jobs")].repeat(2) {
        run(dir.path(), program);
        assert!(dir.path().join(data).join("log").is_dir());
    }
}

#[tokio::test]
async fn three_nodes_on_files_survive_a_killed_leader() {
    survive_a_killed_leader("file").await;
}

#[tokio::test]
async fn three_nodes_on_redb_survive_a_killed_leader() {
    survive_a_killed_leader("redb").await;
}

async fn survive_a_killed_leader(engine: &str) {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut cluster = LocalCluster::new(dir, 3).unwrap();
    let start = |cluster: &mut LocalCluster, id| {
        let mut serve = cluster.serve(Path::new(PROGRAM), id, false);
        serve.args(["--engine", engine, "--set=snapshot.max_entries_behind=0", "--set=snapshot.kept=1"]);
        cluster.start(id, serve).unwrap();
    };
    (1..=3).for_each(|id| start(&mut cluster, id));
    // A starting node replaces its listener, so a write that reaches it then has an unknown outcome.
    for id in 1..=3 {
        wait_until(dir, || output(dir, &format!("health {}", cluster.address(id))).status.success());
    }
    let all = format!("--endpoints={} --timeout=60", cluster.addresses().join(","));
    run(dir, &format!("put before 1 {all}"));
    let leader: u64 =
        run(dir, &format!("leader show -o plain {all}")).split_whitespace().next().unwrap().parse().unwrap();

    cluster.kill(leader).unwrap();
    assert_eq!(run(dir, &format!("get before -o plain {all}")), "1");
    run(dir, &format!("put after 2 {all}"));

    // The survivors purge their logs, so the old leader needs a snapshot.
    for id in (1..=3).filter(|id| *id != leader) {
        run(dir, &format!("snapshot make --endpoints={}", cluster.address(id)));
    }
    start(&mut cluster, leader);
    // Only an installed snapshot is named after its index.
    let snapshots = || cluster.data(leader).join("snapshots").read_dir().into_iter().flatten().flatten();
    wait_until(dir, || snapshots().any(|entry| entry.file_name().to_string_lossy().starts_with("000")));
    let restarted = format!("--endpoints={} --timeout=60", cluster.address(leader));
    assert_eq!(run(dir, &format!("get after -o plain {restarted}")), "2");
    run(dir, &format!("verify {all}"));

    run(dir, &format!("snapshot save archive {all}"));
    cluster.shut_down(HANG_GUARD).await.unwrap();
    run(dir, &format!("snapshot restore archive --node-id=1 --members=1=127.0.0.1:1 --dir=restored --engine={engine}"));
    run(dir, "recover --yes --force-new-cluster=restored");
    run(dir, "log check restored");
}

#[test]
fn up_serves_the_client_commands_and_its_node_exits_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, port) = (dir.path(), free_ports(1).unwrap()[0]);
    let up = command(dir, &format!("up --nodes=1 --port={port}"));
    let mut up = Process::start(up, &dir.join("n1.log"), Lifetime::WithParent).unwrap();
    let node = format!("--endpoints=127.0.0.1:{port}");
    let is_healthy = || output(dir, &format!("health 127.0.0.1:{port}")).status.success();
    wait_until(dir, is_healthy);

    run(dir, &format!("put colour grün {node}"));
    run(dir, &format!("cas colour --expect=grün blue {node}"));
    assert!(run(dir, &format!("export {node}")).contains("blue"));
    assert!(run(dir, &format!("status {node}")).contains("leader"));
    assert_eq!(output(dir, &format!("lock {node} job -- cmd /c exit 7")).status.code(), Some(7));
    assert!(!output(dir, "up").status.success(), "the directory is locked");

    up.kill().unwrap();
    wait_until(dir, || !is_healthy());
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
fn run(dir: &Path, line: &str) -> String {
    let Output { status, stdout, stderr } = output(dir, line);
    let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(status.success(), "{line}: {status}\n{stdout}{stderr}\n{}", log_tails(dir));
    stdout.trim().to_owned()
}

fn output(dir: &Path, line: &str) -> Output {
    command(dir, line).output().unwrap()
}

fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(line.split(' ')).current_dir(dir);
    command
}

#[track_caller]
fn wait_until(dir: &Path, holds: impl Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < HANG_GUARD, "{}", log_tails(dir));
        std::thread::sleep(Duration::from_millis(200));
    }
}
