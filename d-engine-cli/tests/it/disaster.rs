//! Disaster recovery: a new cluster from an archive, and from a single surviving directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::common::{Cluster, Ran, Server, d_engine, eventually, free_address, json, members, run};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Every file under a directory with its bytes.
fn content(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut out = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            out.insert(path.clone(), Vec::new());
            out.extend(content(&path));
        } else {
            out.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    out
}

fn restore(archive: &Path, id: u64, members: &str, dir: &Path) -> Ran {
    let id = id.to_string();
    run(&["snapshot", "restore", text(archive), "--node-id", &id, "--members", members, "--dir", text(dir)])
}

/// All keys with values and revisions, as the node itself has them.
fn local_state(server: &Server) -> String {
    server.run(&["range", "--limit", "100000", "--local", "-o", "json"]).ok()
}

/// An archive of a small cluster of one with these keys.
fn small_archive(dir: &Path, keys: u32) -> PathBuf {
    let server = Server::temporary();
    // As many as one transaction takes.
    for first in (0..keys).step_by(100) {
        let some = first..keys.min(first + 100);
        let puts: String = some.map(|n| format!(" put k/{n:05} {}\n", "v".repeat(200))).collect();
        server.run_with_input(&["txn"], format!("then\n{puts}").as_bytes()).ok();
    }
    let archive = dir.join("archive");
    server.run(&["snapshot", "save", text(&archive)]).ok();
    archive
}

#[test]
fn three_directories_restored_one_by_one_form_a_cluster_with_all_data() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("archive");
    let (state, lease, old_cluster) = {
        let cluster = Cluster::start();
        for n in 0..30 {
            cluster.run(&["put", &format!("k/{n:02}"), &format!("v{n}")]).ok();
        }
        cluster.run(&["delete", "k/07"]).ok();
        let lease = cluster.run(&["lease", "grant", "600", "-o", "plain"]).ok();
        cluster.run(&["put", "held", "x", "--lease", &lease]).ok();
        cluster.run(&["snapshot", "save", text(&archive)]).ok();
        let status = cluster.json(&["status"]);
        let state = cluster.json(&["range", "--limit", "1000"])["records"].take();
        (state, lease, status["cluster"].as_str().unwrap().to_owned())
    };
    let addresses: Vec<String> = (0..3).map(|_| free_address()).collect();
    let members = members(&addresses);
    let dirs: Vec<PathBuf> = (1..=3).map(|id| dir.path().join(format!("r{id}"))).collect();
    for (id, dir) in (1..).zip(&dirs) {
        restore(&archive, id, &members, dir).ok();
    }
    let start_all = || -> Vec<Server> {
        let start = |(id, dir): (u64, &PathBuf)| Server::start(dir, id, &addresses[id as usize - 1], &[]);
        let servers: Vec<_> = (1..).zip(&dirs).map(start).collect();
        servers.iter().for_each(|server| drop(server.wait_for_line("leads")));
        servers
    };
    let servers = start_all();
    for server in &servers {
        assert_eq!(server.json(&["range", "--limit", "1000"])["records"], state);
        let status = server.json(&["status"]);
        assert_ne!(status["cluster"], old_cluster.as_str());
        assert_eq!(status["nodes"].as_array().unwrap().len(), 3);
    }
    assert!(servers[0].run(&["lease", "ttl", &lease, "--keys"]).ok().ends_with("held"));
    servers[1].run(&["lease", "revoke", &lease]).ok();
    servers[2].run(&["get", "held"]).failed(3, "does not exist");
    servers[2].run(&["put", "new", "1"]).ok();
    eventually("every node has the same state", || {
        let states: Vec<String> = servers.iter().map(local_state).collect();
        states.iter().all(|state| *state == states[0] && state.contains("new"))
    });
    // It survives what any cluster does.
    drop(servers);
    let last = start_all()[0].json(&["get", "new"]);
    assert_eq!(last["value"], "1");

    // The same commands again. A member on its own cannot know the new revision, so it serves nothing.
    for (id, dir) in (1..).zip(&dirs) {
        fs::remove_dir_all(dir).unwrap();
        let ran = restore(&archive, id, &members, dir);
        assert!(ran.err.contains("Tokens that were revoked later are valid again"), "{ran:?}");
    }
    let alone = Server::start(&dirs[0], 1, &addresses[0], &["--set", "limits.request_timeout_ms=100"]);
    alone.run(&["get", "k/01", "--local", "--timeout", "1"]).failed(1, "node 1 was restored");
    alone.kill();
    let first = start_all()[2].json(&["get", "k/01", "--local"]);
    assert!(first["revision"].as_u64().unwrap() > last["revision"].as_u64().unwrap(), "{first} follows {last}");
}

#[test]
fn a_restore_that_cannot_be_is_refused_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let archive = small_archive(dir.path(), 3);
    let (used, empty, absent) = (dir.path().join("used"), dir.path().join("empty"), dir.path().join("absent"));
    fs::create_dir(&used).unwrap();
    fs::write(used.join("precious"), b"x").unwrap();
    fs::create_dir(&empty).unwrap();
    let good = "1=127.0.0.1:9,2=127.0.0.1:10";
    let before = content(dir.path());
    restore(&archive, 1, good, &used).failed(1, "it contains precious");
    restore(&archive, 3, good, &empty).failed(2, "node 3 is not in the list");
    restore(&archive, 1, "1=127.0.0.1:9,1=127.0.0.1:10", &empty).failed(2, "duplicate id or address");
    restore(&archive, 1, "1=127.0.0.1:9,2=127.0.0.1:9", &empty).failed(2, "duplicate id or address");
    restore(&archive, 1, "1=127.0.0.1", &empty).failed(2, "use host:port");
    restore(&used.join("precious"), 1, good, &absent).failed(1, "archive");
    restore(&dir.path().join("none"), 1, good, &absent).failed(1, "opening the archive");
    let bytes = fs::read(&archive).unwrap();
    let bad = dir.path().join("bad");
    // Every bit of the ends, which hold everything but data, and some between them; every kind of cut.
    let edges = (0..400).chain(bytes.len() - 60..bytes.len());
    let between = (400..bytes.len() - 60).step_by(61);
    for place in edges.chain(between).step_by(7) {
        let mut damaged = bytes.clone();
        damaged[place] ^= 1 << (place % 8);
        fs::write(&bad, &damaged).unwrap();
        assert_eq!(restore(&bad, 1, good, &absent).code, 1, "byte {place}");
    }
    for len in (0..bytes.len()).step_by(bytes.len() / 20) {
        fs::write(&bad, &bytes[..len]).unwrap();
        assert_eq!(restore(&bad, 1, good, &absent).code, 1, "cut to {len}");
    }
    fs::remove_file(&bad).unwrap();
    assert!(content(dir.path()) == before, "a refusal has changed something");

    restore(&archive, 1, good, &empty).ok();
    restore(&archive, 1, good, &empty).failed(1, "is not empty");
    restore(&archive, 2, good, &absent).ok();
}

#[test]
fn a_restore_that_is_killed_leaves_a_directory_that_is_whole_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let archive = small_archive(dir.path(), 2_000);
    let address = free_address();
    let members = format!("1={address}");
    let whole = dir.path().join("whole");
    let started = Instant::now();
    restore(&archive, 1, &members, &whole).ok();
    let takes = started.elapsed();
    let (mut refused, mut complete) = (0, 0);
    for turn in 0..=25u32 {
        let target = dir.path().join(format!("t{turn}"));
        let mut command = d_engine(&["snapshot", "restore", text(&archive), "--node-id", "1"]);
        command.args(["--members", &members, "--dir", text(&target)]);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        if turn < 24 {
            std::thread::sleep(takes.mul_f64(f64::from(turn) / 24.0));
            // It may have ended.
            let _ = child.kill();
        } else if turn == 25 {
            // On a busy machine, every timed kill can miss the restore.
            while !target.join("RESTORING").exists() && child.try_wait().unwrap().is_none() {
                std::hint::spin_loop();
            }
            let _ = child.kill();
        }
        let _ = child.wait();
        if target.join("RESTORING").exists() {
            refused += 1;
            let before = content(&target);
            let serve = run(&["serve", "--data", text(&target), "--id", "1", "--listen", &address]);
            serve.failed(1, "is incomplete: its RESTORING file");
            restore(&archive, 1, &members, &target).failed(1, "is incomplete: its RESTORING file");
            assert!(content(&target) == before, "a refusal has changed something");
        } else if content(&target).is_empty() {
            restore(&archive, 1, &members, &target).ok();
        } else {
            complete += 1;
            let server = Server::leading(&target, 1, &address);
            assert_eq!(server.run(&["range", "--count", "-o", "plain"]).ok(), "2000");
        }
    }
    eprintln!("{refused} were half made, {complete} complete");
    assert!(refused > 0 && complete > 0, "{refused} half made, {complete} complete, a whole one took {takes:?}");
}

#[test]
fn the_survivor_of_three_becomes_a_cluster_with_all_data_and_grows_back() {
    let mut cluster = Cluster::start();
    for n in 0..40 {
        cluster.run(&["put", &format!("k/{n:02}"), &format!("v{n}")]).ok();
    }
    cluster.run(&["put", "last", "acknowledged"]).ok();
    let acknowledged = cluster.json(&["range", "--limit", "1000"]);
    // The third has everything that was acknowledged.
    let third = cluster.servers.pop().unwrap();
    assert_eq!(third.run(&["get", "last"]).ok(), "acknowledged");
    cluster.servers.drain(..).for_each(Server::kill);
    let data = cluster.data(3);
    let flag = ["recover", "--force-new-cluster", text(&data)];
    run(&[&flag[..], &["--yes"]].concat()).failed(1, "in use by another process; stop the node first");
    let address = third.address.clone();
    third.kill();
    run(&flag).failed(2, "cannot ask for confirmation");
    assert!(!data.join("REPLACED").exists() && fs::read_dir(data.parent().unwrap()).unwrap().count() == 3);

    let ran = run(&[&flag[..], &["--yes", "-o", "json"]].concat());
    assert!(ran.err.contains("LOST: all writes after entry"), "{ran:?}");
    let recovered = json(&ran.ok());
    let old = PathBuf::from(recovered["old"].as_str().unwrap());
    assert!(old.join("log").exists() && old.join("REPLACED").exists());
    run(&["serve", "--data", text(&old), "--id", "3", "--listen", &address]).failed(1, "was replaced");

    let server = Server::leading(&data, 3, &address);
    let found = server.json(&["range", "--limit", "1000"]);
    assert_eq!(found["records"], acknowledged["records"]);
    assert!((1 << 32..10u64.pow(14)).contains(&found["revision"].as_u64().unwrap()), "{found}");
    server.run(&["put", "after", "recovery"]).ok();

    // The old ones are refused, and come in with empty directories.
    let refused = cluster.node(1);
    let fresh = tempfile::tempdir().unwrap();
    let join = |id: u64| {
        let address = free_address();
        Server::start(&fresh.path().join(id.to_string()), id, &address, &["--join", &server.address])
    };
    let (four, five) = (join(4), join(5));
    eventually("three vote", || {
        let list = server.run(&["member", "list", "-o", "plain"]).ok();
        list.lines().filter(|line| line.contains("\tvoter\t")).count() == 3
    });
    assert_eq!(five.run(&["get", "after"]).ok(), "recovery");
    assert_eq!(
        refused.run(&["get", "k/01", "--timeout", "1"]).code,
        1,
        "it has no quorum, and no place in the new cluster"
    );
    server.kill();
    eventually("the new members go on", || four.run(&["put", "more", "1"]).code == 0);
}

#[cfg(feature = "redb")]
#[test]
fn a_sole_voter_without_its_log_is_not_called_a_learner_and_names_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("n1");
    let server = Server::start(&data, 1, "127.0.0.1:0", &["--engine=redb"]);
    server.run(&["put", "k", "v"]).ok();
    let cluster = server.json(&["status"])["cluster"].take();
    assert_eq!(server.terminate(), 0);
    fs::remove_dir_all(data.join("log")).unwrap();
    let ran = run(&["recover", "--force-new-cluster", text(&data), "--id=1", "--yes"]);
    assert!(ran.err.contains(cluster.as_str().unwrap()) && !ran.err.contains("learner"), "{ran:?}");
    ran.ok();
    assert_eq!(Server::leading(&data, 1, "127.0.0.1:0").run(&["get", "k"]).ok(), "v");
}

#[test]
fn what_cannot_be_recovered_is_refused_and_stays() {
    let dir = tempfile::tempdir().unwrap();
    let recover = |dir: &Path| run(&["recover", "--force-new-cluster", text(dir), "--yes"]);
    recover(&dir.path().join("none")).failed(1, "opening the data directory");
    assert!(!dir.path().join("none").exists());
    let empty = dir.path().join("empty");
    fs::create_dir(&empty).unwrap();
    recover(&empty).failed(1, "it is empty");
    assert!(content(&empty).is_empty());
    let half = dir.path().join("half");
    fs::create_dir(&half).unwrap();
    fs::write(half.join("RESTORING"), b"").unwrap();
    recover(&half).failed(1, "is incomplete: its RESTORING file");
}

#[test]
fn a_recovery_that_is_killed_leaves_the_old_directory_or_the_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("n1");
    let server = Server::alone(&data);
    for n in 0..20 {
        server.run(&["put", &format!("k/{n:02}"), "v"]).ok();
    }
    let address = server.address.clone();
    server.kill();
    for turn in 0..12u64 {
        let mut command = d_engine(&["recover", "--yes", "--force-new-cluster", text(&data)]);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        std::thread::sleep(Duration::from_millis(turn * 8));
        let _ = child.kill();
        let _ = child.wait();
        if data.join("REPLACED").exists() {
            run(&["serve", "--data", text(&data), "--id", "1", "--listen", &address]).failed(1, "was replaced");
            run(&["recover", "--yes", "--force-new-cluster", text(&data)]).ok();
        }
        let server = Server::leading(&data, 1, &address);
        assert_eq!(server.run(&["range", "--count", "-o", "plain"]).ok(), "20", "turn {turn}");
        server.kill();
    }
}

#[test]
fn the_flags_of_etcd_select_the_revision() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, data, address) = (small_archive(dir.path(), 1), dir.path().join("new"), free_address());
    let members = format!("1={address}");
    let command = ["snapshot", "restore", text(&archive), "--node-id=1", "--members", &members, "--dir", text(&data)];
    let restore = |flags: &str| run(&command.into_iter().chain(flags.split(' ')).collect::<Vec<_>>());
    restore("--mark-compacted=false").failed(2, "requires --bump-revision 0");
    assert!(restore("--bump-revision=-1").err.contains("whole number"));
    restore("--bump-revision 9223372036854775807").failed(1, "add at most");
    assert!(!data.exists());
    for (flags, revision) in [("--bump-revision 0", 1), ("--bump-revision 1,000 --mark-compacted", 1_001)] {
        restore(flags).ok();
        assert_eq!(Server::leading(&data, 1, &address).json(&["range"])["revision"], revision);
        fs::remove_dir_all(&data).unwrap();
    }
}

#[cfg(feature = "etcd")]
#[test]
fn an_etcd_snapshot_is_restored_with_its_revisions_versions_and_leases() {
    use d_engine_etcd::proto::mvccpb::KeyValue;
    use d_engine_etcd::snapshot_file::Writer;

    let dir = tempfile::tempdir().unwrap();
    let (file, data, address) = (dir.path().join("etcd.db"), dir.path().join("new"), free_address());
    let mut writer = Writer::new(fs::File::create_new(&file).unwrap()).unwrap();
    let (key, value) = ("k".into(), "v".into());
    writer.key(&KeyValue { key, value, create_revision: 3, mod_revision: 9, version: 4, lease: 77 }).unwrap();
    writer.lease(77, 600);
    writer.finish(12).unwrap();
    let (bytes, bad, members) = (fs::read(&file).unwrap(), dir.path().join("bad.db"), format!("1={address}"));
    let mut damaged = bytes.clone();
    damaged[bytes.len() / 2] ^= 1;
    let gzip = b"\x1f\x8b\x08\0".to_vec();
    for (bytes, said) in [(&bytes[..bytes.len() * 3 / 4], "truncated"), (&damaged, "corrupt"), (&gzip, "decompress it")]
    {
        fs::write(&bad, bytes).unwrap();
        restore(&bad, 1, &members, &data).failed(1, said);
        assert!(!data.exists());
    }

    let cluster_of = |ran: Ran| ran.ok().rsplit(' ').next().unwrap().to_owned();
    let ran = restore(&file, 1, &members, &data);
    assert!(ran.err.contains("access control is off"), "{ran:?}");
    let [first, second] = [1, 2].map(|id| restore(&file, id, "1=a:1,2=b:2", &dir.path().join(id.to_string())));
    assert_eq!(cluster_of(first), cluster_of(second));
    let server = Server::leading(&data, 1, &address);
    let found = server.json(&["get", "k"]);
    // The native API counts revisions from 0, and etcd from 1.
    assert_eq!(
        ["create_revision", "mod_revision", "version", "lease"].map(|field| found[field].clone()),
        [2, 8, 4, 77]
    );
    server.run(&["lease", "revoke", "77"]).ok();
    server.run(&["get", "k"]).failed(3, "does not exist");
}
