//! The demo checks itself, and leaves nothing behind.

use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::common::{self, children_of, d_engine, eventually, is_alive, json, run, signal};

#[test]
fn a_small_demo_finds_everything_right() {
    let dir = tempfile::tempdir().unwrap();
    let report = dir.path().join("report.html");
    let ran = run(&["demo", "--json", "--keys", "2000", "--report", report.to_str().unwrap()]);
    assert_eq!(ran.code, 0, "{ran:?}");
    let found = json(&ran.out);
    assert_eq!(found["ok"], true, "{ran:?}");
    assert_eq!((&found["nodes"], &found["lost_writes"], &found["wrong_reads"]), (&3.into(), &0.into(), &0.into()));
    assert_eq!((&found["digests_equal"], &found["wrong_events"]), (&true.into(), &0.into()), "{ran:?}");
    assert!(found["watched_events"].as_u64().unwrap() > 0, "{ran:?}");
    assert!(found["history_operations"].as_u64().unwrap() > 100, "{ran:?}");
    assert_eq!(found["not_linearizable"], 0, "{ran:?}");
    assert!(found["repaired_ms"].is_u64() && found["equal_after_repair"] == true, "{ran:?}");
    assert!(ran.err.contains("rejoined with a fresh copy") && !ran.err.contains("member replace"), "{ran:?}");
    assert!(found["kept"].is_null(), "{ran:?}");
    assert!(found["acked_writes"].as_u64().unwrap() >= 2200, "{ran:?}");
    for measured in ["failover_ms", "writes_per_s", "reads_per_s", "unknown_writes", "election_timeout_max_ms"] {
        assert!(found[measured].is_u64(), "{measured} in {ran:?}");
    }
    let page = std::fs::read_to_string(report).unwrap();
    for shown in ["kill -9 of the leader", "writes resume", "Write latency", "all checks passed"] {
        assert!(page.contains(shown), "{shown:?} in the report");
    }
}

#[test]
fn a_kept_cluster_goes_on_and_says_how_to_talk_to_it_and_to_end_it() {
    let temporary = tempfile::tempdir().unwrap();
    let mut command = d_engine(&["demo", "--json", "--keep", "--keys", "500"]);
    let ran: common::Ran = command.env("TMPDIR", temporary.path()).output().unwrap().into();
    let found = json(&ran.out);
    let pids: Vec<u32> =
        found["kept"]["pids"].as_array().unwrap().iter().map(|pid| pid.as_u64().unwrap() as u32).collect();
    let endpoints = found["kept"]["endpoints"].as_str().unwrap();
    let status = run(&["status", "--endpoints", endpoints]);
    let counted = run(&["range", "demo/", "--count", "--endpoints", endpoints]);
    signal("TERM", &pids);
    eventually("the nodes have ended", || pids.iter().all(|pid| !is_alive(*pid)));
    assert_eq!((ran.code, pids.len()), (0, 3), "{ran:?}");
    assert!(counted.ok().contains("500"));
    for shown in ["consistency: all replicas were equal", "repair: node "] {
        assert!(status.err.contains(shown), "{shown:?} in {status:?}");
    }
    let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
    assert!(ran.err.contains(&format!("kill {}", pids.join(" "))) && ran.err.contains(endpoints), "{ran:?}");
    assert!(std::path::Path::new(found["kept"]["directory"].as_str().unwrap()).join("cluster.json").exists());
}

#[test]
fn an_interrupted_demo_says_so_and_removes_its_files() {
    let temporary = tempfile::tempdir().unwrap();
    let mut command = d_engine(&["demo", "--json", "--keys", "5000000"]);
    let child = command.env("TMPDIR", temporary.path()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let pid = child.id();
    eventually("the nodes run", || children_of(pid).len() == 3);
    let nodes = children_of(pid);
    signal("TERM", &[pid]);
    let ended = child.wait_with_output().unwrap();
    assert_eq!(ended.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("interrupted"));
    eventually("no node is left", || nodes.iter().all(|node| !is_alive(*node)));
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
}

#[test]
fn nodes_end_with_a_demo_that_is_killed() {
    kill_a_demo();
}

#[test]
#[ignore = "timed; run by cargo verify timed"]
fn performance_nodes_end_with_a_demo_that_is_killed() {
    let took = kill_a_demo();
    assert!(took < Duration::from_secs(2), "{took:?}");
}

/// Returns how long the nodes outlived the demo. They allow themselves less than half a second, plus any fsync in progress.
fn kill_a_demo() -> Duration {
    let temporary = tempfile::tempdir().unwrap();
    let mut command = d_engine(&["demo", "--json", "--keys", "5000000"]);
    let mut child =
        command.env("TMPDIR", temporary.path()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    eventually("the nodes run", || children_of(child.id()).len() == 3);
    let nodes = children_of(child.id());
    child.kill().unwrap();
    child.wait().unwrap();
    let killed = Instant::now();
    eventually("no node is left", || nodes.iter().all(|node| !is_alive(*node)));
    let took = killed.elapsed();
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 1, "nobody was left to remove the files");

    let mut next = d_engine(&["demo", "--json", "--keys", "5000000"]);
    let mut next = next.env("TMPDIR", temporary.path()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    eventually("the next demo runs", || children_of(next.id()).len() == 3);
    let left = std::fs::read_dir(temporary.path()).unwrap().count();
    next.kill().unwrap();
    next.wait().unwrap();
    assert_eq!(left, 1, "the next demo removes what a dead one left, and nothing that is in use");
    took
}
