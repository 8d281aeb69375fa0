//! The use of the main thread's stack, which is only 1 MiB on Windows. Unoptimised builds need the most.

use std::process::Command;

use crate::common::{Cluster, Server, eventually, free_address};

/// Leaves a margin for the larger frames on Windows, and for the program that embeds the node.
const STACK_KIB: u32 = 768;

fn with_small_stack() -> Command {
    let mut command = Command::new("sh");
    let script = format!("ulimit -s {STACK_KIB} && exec \"$0\" \"$@\"");
    command.args(["-c", &script, env!("CARGO_BIN_EXE_d-engine")]).env_remove("RUST_LOG");
    command
}

#[test]
fn a_node_joins_and_repairs_itself_on_a_small_stack() {
    let cluster = Cluster::start();
    let data = cluster.data(4);
    let address = free_address();
    let flags = ["--id", "4", "--join", &cluster.addresses[0], "--set", "repair.automatic=true"];
    let has_value = |node: &Server| node.run(&["get", "k", "--local"]).out.trim() == "v";
    cluster.run(&["put", "k", "v"]).ok();

    let node = Server::start_as(with_small_stack(), &data, &address, &flags);
    eventually("the new node has the value", || has_value(&node));
    assert_eq!(node.terminate(), 0);

    for segment in std::fs::read_dir(data.join("log/wal")).unwrap() {
        std::fs::write(segment.unwrap().path(), [0xa5; 8192]).unwrap();
    }
    let node = Server::start_as(with_small_stack(), &data, &address, &flags);
    eventually("the repaired node has the value", || data.join("REPAIRS").exists() && has_value(&node));
}
