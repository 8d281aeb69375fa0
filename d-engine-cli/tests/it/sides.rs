//! Volumes that were copied at different times: starting them so that the newest wins, and comparing the sides if it has not.

use std::fs;
use std::path::{Path, PathBuf};

use d_engine::storage::directory::copy_dir;

use crate::common::{Cluster, Server, eventually, json, run};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn stop(cluster: &mut Cluster) {
    cluster.servers.drain(..).for_each(|server| _ = server.terminate());
}

fn copy_of(cluster: &Cluster, id: usize) -> PathBuf {
    cluster.data(id).with_extension("copy")
}

/// Runs the commands, and waits until every node has applied them.
fn write(cluster: &Cluster, commands: &[&[&str]]) {
    commands.iter().for_each(|command| drop(cluster.run(command).ok()));
    cluster.servers.iter().for_each(|server| drop(server.run(&["get", "colour"]).ok()));
}

/// A stopped cluster with a copy of each directory. Only the copy of node 3 has the last writes.
fn staggered_copies() -> Cluster {
    let mut cluster = Cluster::start();
    write(&cluster, &[&["put", "colour", "blue"], &["put", "job", "open"], &["put", "size", "1"], &["put", "z", "1"]]);
    stop(&mut cluster);
    for id in [1, 2] {
        copy_dir(&cluster.data(id), &copy_of(&cluster, id)).unwrap();
    }
    cluster.start_all();
    write(&cluster, &[&["put", "order/1", "paid"], &["delete", "job"], &["put", "colour", "red"]]);
    stop(&mut cluster);
    copy_dir(&cluster.data(3), &copy_of(&cluster, 3)).unwrap();
    cluster
}

/// Puts all copies back, and starts these nodes.
fn start_copies(cluster: &mut Cluster, ids: [usize; 2]) {
    for id in 1..=3 {
        fs::remove_dir_all(cluster.data(id)).unwrap();
        copy_dir(&copy_of(cluster, id), &cluster.data(id)).unwrap();
        // As in a snapshot of the volume, nothing shows that this is a copy.
        d_engine::internal::trust_copy(&cluster.data(id)).unwrap();
    }
    cluster.servers = ids.iter().map(|id| cluster.node(*id)).collect();
    eventually("a leader has committed", || cluster.run(&["get", "colour"]).code == 0);
}

#[test]
fn the_newest_copy_wins_if_it_is_part_of_a_bare_quorum() {
    let mut cluster = staggered_copies();
    let last_entry = |id: &usize| {
        let view = json(&run(&["log", "inspect", text(&copy_of(&cluster, *id)), "-o", "json"]).ok());
        ["term", "index"].map(|field| view["log"]["last"][field].as_u64().unwrap())
    };
    assert_eq!([3, 1, 2].into_iter().max_by_key(last_entry), Some(3));
    for (quorum, late) in [([3, 1], 2), ([1, 3], 2), ([3, 2], 1), ([2, 3], 1)] {
        start_copies(&mut cluster, quorum);
        cluster.servers.push(cluster.node(late));
        for server in &cluster.servers {
            eventually("the node has the last write", || server.run(&["get", "colour"]).out.trim() == "red");
        }
        stop(&mut cluster);
    }
}

#[test]
fn the_sides_of_a_rollback_are_compared_and_merged_and_only_its_own_marker_stops_a_node() {
    let mut cluster = staggered_copies();
    start_copies(&mut cluster, [1, 2]);
    let [ahead, idle, leader, missing] =
        ["ahead", "idle", "leader", "missing"].map(|name| cluster.data(1).with_file_name(name));
    let [ahead, idle, leader, missing] = [&ahead, &idle, &leader, &missing].map(|path| text(path));
    let marker = cluster.data(3).join("AHEAD");
    let stopped = cluster.node(3);
    eventually("node 3 is marked", || marker.exists());
    stopped.terminate();
    run(&["snapshot", "save", ahead, "--dir", text(&cluster.data(3))]).ok();
    cluster.run(&["snapshot", "save", idle]).ok();

    for files in [[ahead, idle], [idle, ahead]] {
        let said = run(&["snapshot", "diff", files[0], files[1]]).ok();
        assert!(said.contains("the last shared revision is 4\n"), "{said}");
        assert!(said.contains("ahead, at revision 7, wrote 2 keys and deleted 1"), "{said}");
        assert!(said.contains("idle, at revision 4, changed nothing"), "{said}");
    }

    write(&cluster, &[&["put", "order/2", "sent"], &["put", "colour", "green"], &["delete", "size"]]);
    cluster.run(&["snapshot", "save", leader]).ok();
    let expected = "wrote\twrote\tcolour\nunchanged\tdeleted\tjob\nunchanged\twrote\torder/1\n\
                    wrote\tunchanged\torder/2\ndeleted\tunchanged\tsize";
    assert_eq!(run(&["snapshot", "diff", leader, ahead, "-o", "plain"]).ok(), expected);
    let export = ["snapshot", "diff", leader, ahead, "--export", missing, "-o", "json"];
    let report = json(&run(&export).ok());
    assert_eq!([&report["conflicts"], &report["exported"]], [1, 1], "{report}");
    assert_eq!([&report["keys"][0]["first"]["value"], &report["keys"][0]["second"]["value"]], ["green", "red"]);
    run(&export[..6]).failed(1, "already exists");
    cluster.run(&["import", missing]).ok();
    assert_eq!(["order/1", "colour"].map(|key| cluster.run(&["get", key]).ok().trim().to_owned()), ["paid", "green"]);

    stop(&mut cluster);
    let foreign = cluster.data(1).join("AHEAD");
    fs::copy(&marker, &foreign).unwrap();
    cluster.servers = (1..=3).map(|id| cluster.node(id)).collect();
    eventually("node 1 serves", || cluster.servers[0].run(&["get", "colour"]).out.trim() == "green");
    assert!(!foreign.exists() && marker.exists());
    cluster.run(&["status"]).failed(1, "ahead of its leader");
}

#[test]
fn a_comparison_reports_changed_users_and_refuses_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let [before, after, other, token] = ["before", "after", "other", "token"].map(|name| dir.path().join(name));
    let [before, after, other, token] = [&before, &after, &other, &token].map(|path| text(path));
    let server = Server::temporary();
    server.run(&["snapshot", "save", before]).ok();
    server.run(&["access", "on", "--token-out", token]).ok();
    server.run(&["snapshot", "save", after, "--token-file", token]).ok();
    assert!(run(&["snapshot", "diff", before, after]).ok().contains("access control settings differ"));
    assert!(!run(&["snapshot", "diff", after, after]).ok().contains("settings differ"));

    Server::temporary().run(&["snapshot", "save", other]).ok();
    run(&["snapshot", "diff", before, other]).failed(1, "their revisions cannot be compared");
    run(&["snapshot", "diff", before, token]).failed(1, "not a d-engine archive");
}
