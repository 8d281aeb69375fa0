//! Nodes that restart at other addresses are found, and contradicting addresses cause a warning.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use crate::common::{Cluster, Server, d_engine, eventually, free_address, json, run};

/// Where the membership has the members, as the asked node knows it.
fn members_at(server: &Server) -> Vec<String> {
    let members = json(&server.run(&["member", "list", "-o", "json"]).out);
    members.as_array().unwrap().iter().map(|member| member["address"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_cluster_whose_machines_all_have_other_addresses_goes_on() {
    let mut cluster = Cluster::start();
    cluster.run(&["put", "k", "v"]).ok();
    for server in cluster.servers.drain(..) {
        assert_eq!(server.terminate(), 0);
    }
    // The first has what was the second's address, as containers may.
    cluster.addresses = vec![cluster.addresses[1].clone(), free_address(), free_address()];
    cluster.start_all();
    eventually("what was written is there", || cluster.run(&["get", "k"]).out.trim_end() == "v");
    eventually("the membership has the new addresses", || members_at(&cluster.servers[0]) == cluster.addresses);
    cluster.run(&["put", "k", "w"]).ok();
}

#[test]
fn a_voter_is_listed_at_the_address_of_another_only_once_that_one_has_moved() {
    for is_emptied in [false, true] {
        let mut cluster = Cluster::start();
        cluster.run(&["put", "k", "v"]).ok();
        cluster.servers.drain(1..).for_each(Server::kill);
        let listed = cluster.addresses.clone();
        cluster.addresses.swap(1, 2);
        let second = cluster.node(2);
        let first = &cluster.servers[0];
        let client = d_engine_net::Client::new([&first.address]).unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        eventually("the move is refused", || {
            let events = runtime.block_on(client.report_of(&first.address)).unwrap_or_default().events;
            events.iter().any(|event| event.text.contains("`d-engine member remove 3`"))
        });
        for leader in [1, 2] {
            cluster.make_leader(leader);
            eventually("both voters serve", || [first, &second].iter().all(|it| it.run(&["put", "k", "w"]).code == 0));
            assert_eq!(members_at(first), listed);
        }

        if is_emptied {
            std::fs::remove_dir_all(cluster.data(3)).unwrap();
        }
        let third = cluster.node(3);
        if is_emptied {
            first.run(&["member", "replace", "3", "3", &third.address]).ok();
        }
        eventually("the swap is recorded", || members_at(first) == cluster.addresses);
        eventually("the third voter serves", || third.run(&["get", "k", "--local"]).out.trim_end() == "w");
    }
}

#[test]
fn a_member_that_listens_elsewhere_is_followed_whether_it_leads_or_not() {
    let mut cluster = Cluster::start();
    for id in [1, 2, 3] {
        let server = cluster.servers.remove(0);
        assert_eq!(server.terminate(), 0);
        cluster.addresses[id - 1] = free_address();
        let moved = Server::start(&cluster.data(id), id as u64, &cluster.addresses[id - 1], &[]);
        cluster.servers.push(moved);
        eventually("it is followed", || members_at(&cluster.servers[0]) == cluster.addresses);
        cluster.make_leader(id);
    }
    cluster.run(&["put", "k", "v"]).ok();
}

#[test]
fn a_listen_address_that_peers_do_not_have_is_named_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (listed, listens, other) = (free_address(), free_address(), free_address());
    let peers = format!("1={other},2={listed}");
    let second = Server::start(&dir.path().join("n2"), 2, &listens, &["--peers", &peers]);
    let warning = second.wait_for_line("WARNING: --peers");
    assert!(warning.contains(&listed) && warning.contains(&listens), "{warning}");
    // It is found all the same, by its own word.
    let first = Server::start(&dir.path().join("n1"), 1, &other, &["--peers", &peers]);
    first.wait_for_line("leads");
    eventually("the membership has its address", || members_at(&first) == [other.clone(), listens.clone()]);
}

#[test]
fn a_port_that_the_system_chose_is_printed() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), 1, "127.0.0.1:0", &[]);
    let said = server.wait_for_line("listens on 127.0.0.1:");
    let address = said.split(' ').find(|word| word.starts_with("127.0.0.1:")).unwrap().trim_end_matches(',');
    eventually("it serves there", || run(&["put", "k", "v", "--endpoints", address]).code == 0);
}

#[test]
fn a_join_without_an_id_or_with_the_directory_of_another_cluster_causes_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let first = Server::alone(&dir.path().join("n1"));
    let join = ["--join", &first.address];
    let data = dir.path().join("n4");
    let nameless = Server::start_as(d_engine(&[]), &data, &free_address(), &join);
    let said = nameless.wait_for_line("with an unused ID: --id N");
    assert!(said.contains("node 1 is already a member with another data directory"), "{said}");
    drop(nameless);

    let data = dir.path().join("n5");
    drop(Server::leading(&data, 5, &free_address()));
    let stray = Server::start(&data, 5, &free_address(), &join);
    let said = stray.wait_for_line("WARNING: --join has no effect");
    assert!(said.contains("to another cluster") && said.contains("EMPTY_DIR --id 5"), "{said}");
}

#[test]
fn a_wiped_node_names_the_command_that_brings_it_back_and_no_member_in_service_is_replaced() {
    let mut cluster = Cluster::start();
    let third = cluster.addresses[2].clone();
    let stranger =
        Server::start(&cluster.data(3).with_extension("other"), 3, &free_address(), &["--join", &cluster.addresses[0]]);
    let replace = ["member", "replace", "3", "3", &stranger.address];
    cluster.run(&replace).failed(1, "node 3 is still an active member");
    drop(stranger);

    cluster.servers.pop().unwrap().kill();
    std::fs::remove_dir_all(cluster.data(3)).unwrap();
    let wiped = cluster.node(3);
    let said = wiped.wait_for_line("add it back with: d-engine ");
    let command = said.split_once("add it back with: d-engine ").unwrap().1;
    run(&command.split(' ').collect::<Vec<_>>()).ok();
    eventually("it serves", || wiped.run(&["get", "k", "--local"]).code == 3);
    assert_eq!(members_at(&wiped)[2], third);
}

#[test]
fn a_repeated_replacement_waits_for_a_pending_promotion() {
    let dir = tempfile::tempdir().unwrap();
    let slow_snapshots = ["--set=snapshot.transfer_bytes_per_s=262144", "--set=snapshot.max_entries_behind=0"];
    let leader = Server::start(&dir.path().join("n1"), 1, "127.0.0.1:0", &slow_snapshots);
    leader.wait_for_line("leads");
    // Incompressible values, so that the snapshot has a second chunk.
    let mut noise = (0_u32..).flat_map(|seed| BuildHasherDefault::<DefaultHasher>::new().hash_one(seed).to_le_bytes());
    for key in ["a", "b", "c"] {
        leader.run_with_input(&["put", key], &Vec::from_iter(noise.by_ref().take(400_000))).ok();
    }
    leader.run(&["snapshot", "make"]).ok();

    let join = ["--join", &leader.address, "--set=cluster.learner=true"];
    let _voter = Server::start(&dir.path().join("n2"), 2, "127.0.0.1:0", &join[..2]);
    eventually("node 2 is added", || members_at(&leader).len() == 2);
    assert!(leader.run(&["member", "replace", "2", "2"]).ok().contains("node 2 is now a voter"));

    let _learner = Server::start(&dir.path().join("n3"), 3, "127.0.0.1:0", &join);
    eventually("node 3 is added", || members_at(&leader).len() == 3);
    assert!(leader.run(&["member", "replace", "3", "3"]).ok().contains("node 3 is a learner"));
}
