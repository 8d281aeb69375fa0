//! A copy of a data directory never passes for the member, and ordinary moves need no command.
#![cfg(unix)]

use std::fs;
use std::path::{Path, PathBuf};

use d_engine::storage::directory::copy_dir;

use crate::common::{Cluster, Program, Ran, Server, d_engine, eventually, free_address, members, run};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn copy_of(dir: &Path) -> PathBuf {
    let copy = dir.with_extension("copy");
    copy_dir(dir, &copy).unwrap();
    copy
}

fn stop_all(cluster: &mut Cluster) {
    cluster.servers.drain(..).for_each(|server| assert_eq!(server.terminate(), 0));
}

fn serve(dir: &Path, id: &str, more: &[&str]) -> Ran {
    run(&[&["serve", "--data", text(dir), "--id", id], more].concat())
}

fn has(server: &Server, key: &str, value: &str) -> bool {
    server.run(&["get", key]).out.trim_end() == value
}

/// Node 2 forgets a write that only node 1 shares with it, and node 1 is down.
fn forget_a_write(cluster: &mut Cluster, go_back: impl FnOnce(&Path)) {
    assert_eq!(cluster.servers.remove(2).terminate(), 0);
    eventually("the write", || cluster.run(&["put", "order", "paid"]).code == 0);
    stop_all(cluster);
    go_back(&cluster.data(2));
    cluster.servers = vec![cluster.node(2), cluster.node(3)];
    let read = cluster.run(&["get", "order", "--timeout", "4"]);
    assert_eq!(read.code, 1, "{read:?}");
    let status = cluster.run(&["status"]);
    assert!(format!("{status:?}").contains("copied or restored directory"), "{status:?}");
}

fn expect_the_write_once_node_1_returns(mut cluster: Cluster) {
    let first = cluster.node(1);
    eventually("node 2 catches up", || has(&cluster.servers[0], "order", "paid"));
    eventually("it records that", || !d_engine::internal::is_copy(&cluster.data(2)).unwrap());
    first.kill();
    stop_all(&mut cluster);
    cluster.servers = vec![cluster.node(2), cluster.node(3)];
    eventually("it votes", || has(&cluster.servers[1], "order", "paid"));
}

fn with_old_copy_of_node_2() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start();
    stop_all(&mut cluster);
    let copy = copy_of(&cluster.data(2));
    cluster.start_all();
    (cluster, copy)
}

#[test]
fn a_member_that_is_put_back_waits_for_the_write_that_it_has_forgotten() {
    let (mut cluster, copy) = with_old_copy_of_node_2();
    forget_a_write(&mut cluster, |dir| fs::remove_dir_all(dir).and_then(|()| copy_dir(&copy, dir)).unwrap());
    expect_the_write_once_node_1_returns(cluster);
}

#[test]
fn a_copy_that_overwrites_the_files_in_place_waits_until_the_operator_accepts_the_loss() {
    let (mut cluster, copy) = with_old_copy_of_node_2();
    forget_a_write(&mut cluster, |dir| {
        // Like `rsync --inplace --delete`, this keeps the directory and its markers, but no newer data.
        ["log", "kv"].iter().for_each(|store| fs::remove_dir_all(dir.join(store)).unwrap());
        assert!(std::process::Command::new("cp").arg("-R").arg(copy.join(".")).arg(dir).status().unwrap().success());
    });
    assert_eq!(cluster.servers.remove(0).terminate(), 0);
    run(&["log", "accept-loss", text(&cluster.data(2))]).ok();
    let second = cluster.node(2);
    eventually("it serves without the write", || second.run(&["get", "order"]).code == 3);
}

#[test]
fn a_member_that_is_restored_again_waits_for_the_write_that_it_has_forgotten() {
    let mut cluster = Cluster::start();
    let archive = cluster.data(1).with_file_name("archive");
    cluster.run(&["snapshot", "save", text(&archive)]).ok();
    stop_all(&mut cluster);
    let restore = |dir: &Path, id: &str, members: &str| {
        fs::remove_dir_all(dir).unwrap();
        let flags = ["--dir", text(dir), "--node-id", id, "--members", members, "-o", "plain"];
        run(&[&["snapshot", "restore", text(&archive)], &flags[..]].concat()).ok()
    };
    let alone = members(&cluster.addresses[..1]);
    assert_ne!(restore(&cluster.data(1), "1", &alone), restore(&cluster.data(1), "1", &alone));

    let all = members(&cluster.addresses);
    (1..=3).for_each(|id| drop(restore(&cluster.data(id), &id.to_string(), &all)));
    cluster.start_all();
    eventually("all have caught up", || (1..=3).all(|id| !d_engine::internal::is_copy(&cluster.data(id)).unwrap()));
    forget_a_write(&mut cluster, |dir| drop(restore(dir, "2", &all)));
    expect_the_write_once_node_1_returns(cluster);
}

#[test]
fn a_copy_at_another_address_replaces_its_member_only_on_purpose() {
    let mut cluster = Cluster::start();
    cluster.run(&["put", "k", "v"]).ok();
    assert_eq!(cluster.servers.remove(2).terminate(), 0);
    let copy = copy_of(&cluster.data(3));
    let address = free_address();
    let peers = members(&cluster.addresses);
    for more in [&[][..], &["--peers", &peers], &["--check"]] {
        let refused = serve(&copy, "3", &[&["--listen", address.as_str()], more].concat());
        assert!(refused.code != 0 && refused.err.contains("is a copy of node 3"), "{refused:?}");
    }
    run(&["store", "take-over", text(&copy)]).ok();
    let moved = Server::start(&copy, 3, &address, &[]);
    eventually("it serves", || has(&moved, "k", "v"));
}

#[test]
fn a_member_moves_to_another_address_if_its_list_says_so_or_its_original_is_gone() {
    let mut cluster = Cluster::start();
    cluster.run(&["put", "k", "v"]).ok();
    for id in [3, 2] {
        assert_eq!(cluster.servers.remove(id - 1).terminate(), 0);
        let copy = copy_of(&cluster.data(id));
        cluster.addresses[id - 1] = free_address();
        let peers = members(&cluster.addresses);
        let flags = if id == 3 { vec!["--peers", &peers] } else { vec![] };
        if flags.is_empty() {
            fs::remove_dir_all(cluster.data(id)).unwrap();
        }
        cluster.servers.push(Server::start(&copy, id as u64, &cluster.addresses[id - 1], &flags));
        eventually("it serves", || has(&cluster.servers[2], "k", "v"));
    }
}

#[test]
fn a_whole_cluster_moves_to_new_addresses_but_not_while_the_original_runs() {
    let mut cluster = Cluster::start();
    cluster.run(&["put", "k", "v"]).ok();
    stop_all(&mut cluster);
    let copies = [1, 2, 3].map(|id| copy_of(&cluster.data(id)));
    let addresses = [(); 3].map(|()| free_address());
    let peers = members(&addresses);

    cluster.servers = vec![cluster.node(2), cluster.node(3)];
    serve(&copies[0], "1", &["--listen", &addresses[0], "--peers", &peers]).failed(1, "is still running");
    stop_all(&mut cluster);
    let moved = [0, 1, 2].map(|at| Server::start(&copies[at], at as u64 + 1, &addresses[at], &["--peers", &peers]));
    eventually("all serve", || moved.iter().all(|server| has(server, "k", "v")));
}

#[test]
fn a_single_node_runs_on_a_copy_unless_that_links_to_the_original() {
    let root = tempfile::tempdir().unwrap();
    let [original, linked] = ["original", "linked"].map(|name| root.path().join(name));
    let server = Server::leading(&original, 1, "127.0.0.1:0");
    server.run(&["put", "k", "v"]).ok();
    assert_eq!(server.terminate(), 0);
    assert!(has(&Server::leading(&copy_of(&original), 1, "127.0.0.1:0"), "k", "v"));

    assert!(std::process::Command::new("cp").arg("-al").args([&original, &linked]).status().unwrap().success());
    serve(&linked, "1", &["--listen", "127.0.0.1:0"]).failed(1, "is a link");
    assert!(has(&Server::leading(&original, 1, "127.0.0.1:0"), "k", "v"));
    serve(&linked, "1", &["--listen", "127.0.0.1:0"]).failed(1, "is a link");
    fs::remove_dir_all(&original).unwrap();
    assert!(has(&Server::leading(&linked, 1, "127.0.0.1:0"), "k", "v"));
}

#[test]
fn a_copy_does_not_open_the_separate_volume_of_an_original_with_a_relative_path() {
    let root = tempfile::tempdir().unwrap();
    let [app, trial, volume] = ["app", "trial", "volume"].map(|name| root.path().join(name));
    [&app.join("data"), &volume].iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
    std::os::unix::fs::symlink(&volume, app.join("data/log")).unwrap();
    let serve_in = |dir: &Path| {
        let mut command = d_engine(&["serve", "--data", "data", "--listen", "127.0.0.1:0"]);
        command.current_dir(dir);
        Program::start(command)
    };
    let mut original = serve_in(&app);
    original.wait_for_line("leads");
    assert_eq!(original.end_by("TERM"), 0);
    assert!(std::process::Command::new("cp").arg("-a").args([&app, &trial]).status().unwrap().success());
    serve_in(&trial).wait_for_line("is a link");
}

#[test]
fn a_node_for_other_machines_founds_a_cluster_only_after_init_in_its_directory() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let address = free_address();
    let flags = ["serve", "--data", text(&data), "--listen", &address, "--advertise", "node.invalid:9081"];
    let ask = |request: &[&str]| run(&[request, &["--endpoints", &address, "--timeout", "1"]].concat()).code;
    let checked = run(&[&flags[..], &["--check"]].concat());
    assert!(format!("{checked:?}").contains("d-engine init"), "{checked:?}");

    let first = Program::start(d_engine(&flags));
    first.wait_for_line("d-engine init --data");
    // A new cluster would report a missing key, with code 3. A write could end with an unknown outcome, because each attempt to start
    // reopens the port.
    assert_eq!(ask(&["get", "k"]), 1);
    run(&["init", "--data", text(&data)]).ok();
    eventually("it serves", || ask(&["put", "k", "v"]) == 0);
    first.kill();

    fs::rename(&data, root.path().join("unmounted")).unwrap();
    let second = Program::start(d_engine(&flags));
    second.wait_for_line("mount its volume");
    assert_eq!(ask(&["get", "k"]), 1);
}
