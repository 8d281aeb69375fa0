//! `doctor` on healthy and unhealthy clusters, and on this machine before a node starts.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::common::{Cluster, STABLE_LEADER, Server, d_engine, eventually, free_address, json, run, signal};

/// The findings of `doctor`, and its exit code.
fn findings(arguments: &[&str]) -> (Vec<Value>, i32) {
    let ran = run(&[&["doctor", "-o", "json"], arguments].concat());
    let report = json(&ran.out);
    (report["findings"].as_array().unwrap().clone(), ran.code)
}

/// What a check has found, with its verdict.
#[track_caller]
fn of<'a>(findings: &'a [Value], check: &str) -> (&'a str, &'a str) {
    let finding = findings.iter().find(|finding| finding["check"] == check);
    let finding = finding.unwrap_or_else(|| panic!("no finding of {check} in {findings:#?}"));
    (finding["verdict"].as_str().unwrap(), finding["found"].as_str().unwrap())
}

#[test]
fn a_cluster_is_healthy_until_a_node_hangs() {
    examine_a_cluster_whose_node_hangs();
}

#[test]
#[ignore = "timed; run by cargo verify timed"]
fn performance_a_cluster_is_healthy_until_a_node_hangs_and_that_is_said_soon() {
    let took = examine_a_cluster_whose_node_hangs();
    assert!(took < Duration::from_secs(10), "{took:?}");
}

/// Returns how long `doctor` took while a node was stopped.
fn examine_a_cluster_whose_node_hangs() -> Duration {
    let cluster = Cluster::start_with(STABLE_LEADER, &[]);
    cluster.make_leader(1);
    let endpoints = cluster.addresses.join(",");
    eventually("the third node follows too", || of(&findings(&["--endpoints", &endpoints]).0, "members").0 == "ok");
    cluster.run(&["verify"]).ok();
    let (found, _) = findings(&["--endpoints", &endpoints]);
    assert_eq!(of(&found, "members"), ("ok", "all 3 members are reachable and active"));
    assert_eq!(
        of(&found, "quorum"),
        (
            "ok",
            "node 1 is the leader; 1 more of the 3 nodes can fail without loss of \
        quorum"
        )
    );
    // The first scrub comes a minute after the start.
    let is_wrong = |finding: &&Value| {
        finding["verdict"] != "ok" && (finding["check"] != "scrub" || finding["verdict"] != "unknown")
    };
    let wrong = found.iter().filter(is_wrong).filter_map(|finding| finding["check"].as_str());
    // These verdicts depend on the load and the free space of the machine that runs the test.
    let wrong: Vec<&str> = wrong.filter(|check| !["disk syncs", "connections", "free space"].contains(check)).collect();
    // Only on Linux can nodes tell that they share a machine.
    assert!(wrong == ["machines"] || (wrong.is_empty() && cfg!(not(target_os = "linux"))), "{found:#?}");

    let hanging = cluster.servers[2].pid();
    signal("STOP", &[hanging]);
    let begun = Instant::now();
    let (found, code) = findings(&["--endpoints", &endpoints]);
    let took = begun.elapsed();
    signal("CONT", &[hanging]);
    assert_eq!((code, of(&found, "members").0), (1, "problem"), "{found:#?}");
    assert!(of(&found, "members").1.starts_with("node 3 at "), "{found:#?}");
    took
}

#[test]
fn a_node_with_few_descriptors_is_named_and_the_advice_helps() {
    let (address, data) = (free_address(), tempfile::tempdir().unwrap());
    let mut limited = std::process::Command::new("sh");
    limited.args(["-c", "ulimit -n 256; exec \"$@\"", "sh"]).arg(d_engine(&[]).get_program());
    let node = Server::start_as(limited, data.path(), &address, &[]);
    node.wait_for_line("leads");
    let (found, _) = findings(&["--endpoints", &address]);
    assert_eq!(of(&found, "descriptors").0, "warning", "{found:#?}");
    let advised = found.iter().find(|finding| finding["check"] == "descriptors").unwrap()["next"].as_str().unwrap();
    assert!(advised.starts_with(&format!("sudo prlimit --pid {} --nofile=", node.pid())), "{advised}");
}

#[test]
fn a_machine_is_checked_before_a_node_is_started_there() {
    let (address, directory) = (free_address(), tempfile::tempdir().unwrap());
    let data = directory.path().join("n1");
    let data = data.to_str().unwrap();
    let listen = format!("node.listen={address}");
    // Too long to be asked for.
    let unknown = "x".repeat(64);
    let (found, _) = findings(&["--data", data, "--set", &listen]);
    assert_eq!(of(&found, "port"), ("ok", &*format!("{address} is free")));
    assert!(of(&found, "disk syncs").1.contains(" ms"), "{found:#?}");
    assert!(!std::path::Path::new(data).exists(), "a check leaves nothing behind");

    let peers = format!("cluster.peers=1={address},2={unknown}:9081");
    let taken = std::net::TcpListener::bind(&address).unwrap();
    let (found, code) = findings(&["--data", data, "--set", &listen, "--set", &peers]);
    assert_eq!(code, 1);
    assert_eq!(of(&found, "port"), ("problem", &*format!("{address} is in use by another program")));
    assert!(of(&found, "names").1.starts_with(&format!("cannot resolve {unknown}")), "{found:#?}");
    drop(taken);

    let node = Server::alone(directory.path());
    let listen = format!("node.listen={}", node.address);
    eventually("it answers", || {
        findings(&["--data", data, "--set", &listen]).0.iter().any(|finding| {
            finding["check"] == "port" && finding["found"].as_str().unwrap().starts_with("node 1 is already running at")
        })
    });
}

#[test]
fn a_directory_from_which_no_node_can_start_is_a_problem() {
    let directory = tempfile::tempdir().unwrap();
    let listen = format!("node.listen={}", free_address());
    let node = Server::alone(directory.path());
    let address = node.address.clone();
    let arguments = ["--data", directory.path().to_str().unwrap(), "--set", &listen, "--endpoints", &address];
    assert_eq!(of(&findings(&arguments).0, "start").0, "unknown");
    node.kill();
    std::fs::write(directory.path().join("RESTORING"), "").unwrap();
    let (found, code) = findings(&arguments);
    assert_eq!((code, of(&found, "start").0), (1, "problem"));
    assert!(of(&found, "start").1.contains("is incomplete: its RESTORING file"), "{found:#?}");
}

#[test]
#[cfg(feature = "etcd")]
fn the_status_and_doctor_cover_the_etcd_port_and_its_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name).display().to_string();
    run(&["certs", "dev", &file("")]).ok();
    let (cert, key, ca) = (file("localhost.pem"), file("localhost.key"), file("clients-ca.pem"));
    let tls = ["--etcd-cert-file", &cert, "--etcd-key-file", &key, "--etcd-trusted-ca-file", &ca];
    let ports = ["--etcd-listen", "127.0.0.1:0", "--etcd-advertise", "https://other.invalid:2379"];
    let node = Server::start(&directory.path().join("n1"), 1, &free_address(), &[&tls[..], &ports].concat());
    node.wait_for_line("leads");
    let status = &node.json(&["status"])["nodes"][0];
    let [own, etcd] = &status["listeners"].as_array().unwrap()[..] else { panic!("{status}") };
    assert_eq!((&own["address"], &own["tls_required"]), (&node.address.as_str().into(), &false.into()));
    assert!(own["connections"].as_u64() > Some(0) && etcd["client_certificates"] == true, "{status}");
    let certificates = etcd["certificates"].as_array().unwrap();
    assert!(certificates.iter().any(|certificate| certificate["role"] == "client_ca"), "{status}");
    let first = certificates.iter().filter_map(|certificate| certificate["expires_at"].as_u64()).min();
    assert_eq!(status["certificate_expires_at"].as_u64(), first);
    let (found, _) = findings(&["--endpoints", &node.address]);
    assert!(of(&found, "certificates").1.contains("other.invalid"), "{found:#?}");
}

#[test]
fn a_wrong_configuration_and_a_cluster_that_does_not_answer_are_said_as_by_other_commands() {
    run(&["doctor", "--set", "node.idd=1"]).failed(2, "did you mean node.id");
    run(&["doctor", "--endpoints", &free_address()]).failed(1, "1 problem");
}

#[test]
fn a_leftover_cluster_new_and_the_second_cluster_that_it_founds_are_reported() {
    let mut cluster = Cluster::start_with(&[], &[]);
    cluster.servers.pop().unwrap().kill();
    let data = cluster.data(9);
    let address = &cluster.addresses[2];
    let reports = |arguments: &[&str], text: &str| {
        findings(arguments).0.iter().any(|it| it["verdict"] != "ok" && it["found"].as_str().unwrap().contains(text))
    };
    let listen = format!("--set=node.listen={address}");
    let flags = ["--set=cluster.new=true", &listen, "--data", data.to_str().unwrap()];
    let checked = run(&[&["serve", "--check"], &flags[..]].concat());
    assert!(checked.code == 0 && checked.err.contains("cluster.new is set"), "{checked:?}");
    assert!(reports(&[&["--endpoints", address], &flags[..]].concat(), "cluster.new is set"));

    let _second = Server::start(&data, 9, address, &flags[..1]);
    eventually("the key is reported", || reports(&["--endpoints", address], "cluster.new is still set on node 9"));
    for endpoint in [&cluster.addresses[0], address] {
        eventually("both sides report it", || reports(&["--endpoints", endpoint], "serves a second cluster"));
    }
    eventually("the advice works", || cluster.servers[0].run(&["member", "remove", "3"]).code == 0);
    eventually("the report ends", || !reports(&["--endpoints", address], "serves a second cluster"));
}
