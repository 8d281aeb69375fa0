//! A program's own task next to `serve`: how it starts, stops and fails. `examples/sqlite-cluster` tests it across a repair.
//!
//! This test has no harness, because it is also the program under test.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

#[path = "it/common/mod.rs"]
mod common;

use std::error::Error;
use std::path::Path;
use std::process::{Command, ExitCode};

use common::{PATIENCE, Program, Ran};
use d_engine_cli::{Cli, Serving};

/// Names the behaviour of the task, and makes this process the program.
const TASK: &str = "TESTED_TASK";

type Test = fn(&Path);

const TESTS: [(&str, Test); 6] = [
    ("a_task_can_use_its_node_until_it_has_stopped", a_task_can_use_its_node_until_it_has_stopped),
    ("a_task_that_returns_leaves_the_node_running", a_task_that_returns_leaves_the_node_running),
    ("a_failing_task_stops_the_node_and_the_other_tasks", a_failing_task_stops_the_node_and_the_other_tasks),
    ("a_failure_during_the_stop_is_reported", a_failure_during_the_stop_is_reported),
    ("a_task_that_does_not_stop_is_cancelled", a_task_that_does_not_stop_is_cancelled),
    ("no_task_runs_without_a_node", no_task_runs_without_a_node),
];

fn main() -> ExitCode {
    if let Ok(behaviour) = std::env::var(TASK) {
        return Cli::new().task(bystander).task(|serving| task(serving, behaviour)).run();
    }
    let (flags, filters): (Vec<_>, Vec<_>) = std::env::args().skip(1).partition(|word| word.starts_with('-'));
    if flags.iter().any(|flag| flag == "--list" || flag == "--ignored") {
        return ExitCode::SUCCESS;
    }
    std::thread::scope(|scope| {
        for (name, test) in TESTS {
            if filters.is_empty() || filters.iter().any(|filter| name.contains(filter)) {
                let run = move || test(tempfile::tempdir().unwrap().path());
                std::thread::Builder::new().name(name.into()).spawn_scoped(scope, run).unwrap();
            }
        }
    });
    ExitCode::SUCCESS
}

async fn bystander(serving: Serving) -> Result<(), Box<dyn Error + Send + Sync>> {
    println!("the bystander runs");
    serving.stopping().await;
    // A later call completes too.
    serving.stopping().await;
    println!("the bystander has stopped");
    Ok(())
}

async fn task(serving: Serving, behaviour: String) -> Result<(), Box<dyn Error + Send + Sync>> {
    serving.node().wait_ready(PATIENCE).await?;
    println!("the task is ready");
    match behaviour.as_str() {
        "return" => Ok(()),
        "fail" => Err("out of cheese".into()),
        "panic" => panic!("out of cheese"),
        "hang" => std::future::pending().await,
        "fail late" => {
            serving.stopping().await;
            Err("out of cheese".into())
        }
        _ => {
            serving.stopping().await;
            serving.node().put("farewell", "written").await?;
            Ok(())
        }
    }
}

fn a_task_can_use_its_node_until_it_has_stopped(dir: &Path) {
    let mut node = start(dir, "write late");
    assert_eq!(node.end_by("TERM"), 0);
    assert!(node.has_printed("the bystander has stopped") && !node.has_printed("cancelled"));
    assert_eq!(client(&start(dir, "return"), "get farewell"), "written");
}

fn a_task_that_returns_leaves_the_node_running(dir: &Path) {
    let mut node = start(dir, "return");
    client(&node, "put k v");
    assert!(!node.has_printed("the bystander has stopped"));
    assert_eq!(node.end_by("INT"), 0);
}

fn a_failing_task_stops_the_node_and_the_other_tasks(dir: &Path) {
    for (behaviour, said) in [("fail", "task has failed: out of cheese"), ("panic", "task has panicked")] {
        let ran = Ran::from(program(dir, behaviour, "serve --data data --listen 127.0.0.1:0").output().unwrap());
        let ran = ran.failed(1, said);
        assert!(ran.err.contains("out of cheese"), "{ran:?}");
        assert!(ran.out.contains("the bystander has stopped") && ran.out.contains("node 1 has stopped"), "{ran:?}");
    }
}

fn a_failure_during_the_stop_is_reported(dir: &Path) {
    let mut node = start(dir, "fail late");
    assert_eq!(node.end_by("TERM"), 1);
    assert!(node.has_printed("error: the program's task has failed: out of cheese"));
}

fn a_task_that_does_not_stop_is_cancelled(dir: &Path) {
    let mut node = start(dir, "hang");
    assert_eq!(node.end_by("TERM"), 0);
    assert!(node.has_printed("did not stop within 10 s") && node.has_printed("node 1 has stopped"));
}

fn no_task_runs_without_a_node(dir: &Path) {
    std::fs::write(dir.join("file"), "").unwrap();
    for (line, code) in
        [("serve --check --data data --listen 127.0.0.1:0", 0), ("serve --data file/data --listen 127.0.0.1:0", 1)]
    {
        let ran = Ran::from(program(dir, "fail", line).output().unwrap());
        assert!(ran.code == code && !ran.out.contains("bystander"), "{ran:?}");
    }
}

fn start(dir: &Path, behaviour: &str) -> Program {
    let node = Program::start(program(dir, behaviour, "serve --exit-with-parent --data data --listen 127.0.0.1:0"));
    node.wait_for_line("the task is ready");
    node
}

#[track_caller]
fn client(node: &Program, line: &str) -> String {
    let listens = node.wait_for_line("listens on");
    let address = listens.split_once("listens on ").unwrap().1.split(',').next().unwrap();
    let line = format!("{line} --timeout 60 --endpoints {address}");
    common::run(&line.split(' ').collect::<Vec<_>>()).ok()
}

fn program(dir: &Path, behaviour: &str, line: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(line.split(' ')).current_dir(dir).env(TASK, behaviour).env_remove("RUST_LOG");
    command
}
