//! The binary runs on every storage engine.

#[cfg(any(feature = "redb", feature = "sled", feature = "rocksdb"))]
use crate::common::run;
use crate::common::{NEW_CLUSTER, Server, free_address};

#[cfg(not(feature = "rocksdb"))]
#[test]
fn a_build_without_an_engine_says_how_to_get_one_that_has_it() {
    for command in ["serve", "up", "demo"] {
        let ran = run(&[command, "--engine", "rocksdb"]).failed(2, "was built without the rocksdb storage engine");
        assert!(ran.err.contains("--features rocksdb"), "{ran:?}");
    }
    let ran = run(&["serve", "--engine", "paper"]);
    assert!(ran.code == 2 && ran.err.contains("[possible values: file, mem, rocksdb, sled, redb]"), "{ran:?}");
}

/// A node on this engine keeps its data, remembers the engine, and moves to another one by an archive.
#[cfg(any(feature = "redb", feature = "sled", feature = "rocksdb"))]
fn serves(engine: &str) {
    let place = tempfile::tempdir().unwrap();
    let path = |name: &str| place.path().join(name);
    let text = |path: &std::path::Path| path.to_str().unwrap().to_owned();
    let data = path("n1");
    let address = free_address();
    let server =
        Server::start(&data, 1, &address, &[NEW_CLUSTER, "--engine", engine, "--set", "storage.cache_bytes=8MiB"]);
    server.wait_for_line("leads");
    server.run(&["put", "k", "v"]).ok();
    server.kill();
    let server = Server::leading(&data, 1, &address);
    assert_eq!(server.run(&["get", "k"]).ok(), "v");
    assert_eq!(server.terminate(), 0);
    let refused = run(&["serve", "--engine", "file", "--data", &text(&data), "--listen", &address]);
    refused.failed(2, &format!("uses the \"{engine}\" storage engine, but \"file\" is configured"));
    assert!(run(&["log", "check", &text(&data)]).ok().contains("no corruption found"));

    let (archive, moved) = (text(&path("archive")), path("moved"));
    run(&["snapshot", "save", &archive, "--dir", &text(&data)]).ok();
    for (to, dir) in [("file", moved), (engine, path("back"))] {
        let members = format!("1={address}");
        run(&[
            &["snapshot", "restore", &archive, "--engine", to, "--node-id", "1", "--members", &members, "--dir"],
            &[&*text(&dir)][..],
        ]
        .concat())
        .ok();
        let server = Server::leading(&dir, 1, &address);
        assert_eq!(server.run(&["get", "k"]).ok(), "v");
        assert_eq!(server.terminate(), 0);
    }
    run(&["recover", "--yes", "--force-new-cluster", &text(&data)]).ok();
    let server = Server::leading(&data, 1, &address);
    assert_eq!(server.run(&["get", "k"]).ok(), "v");
}

#[cfg(feature = "sled")]
#[test]
fn a_node_serves_on_sled() {
    serves("sled");
}

#[cfg(feature = "sled")]
#[test]
fn a_log_in_sled_votes_only_if_that_is_allowed() {
    let place = tempfile::tempdir().unwrap();
    drop(d_engine::sled::SledStorageEngine::open(place.path().join("log")).unwrap());
    let peers = crate::common::members(&[free_address(), free_address()]);
    run(&["serve", "--data", place.path().to_str().unwrap(), "--peers", &peers])
        .failed(2, "can lose data in a power failure");
    assert!(!place.path().join("kv").exists());
}

#[cfg(feature = "sled")]
#[test]
fn a_killed_sled_directory_is_checked_saved_and_recovered() {
    let (place, address) = (tempfile::tempdir().unwrap(), free_address());
    let [data, copy, archive, unused] = ["n1", "copy", "archive", "unused"].map(|name| place.path().join(name));
    let server = Server::start(&data, 1, &address, &[NEW_CLUSTER, "--engine", "sled"]);
    server.wait_for_line("leads");
    server.run(&["put", "in the snapshot", "1"]).ok();
    server.run(&["snapshot", "save", unused.to_str().unwrap()]).ok();
    server.run(&["put", "in the log", "2"]).ok();
    server.kill();
    d_engine::storage::directory::copy_dir(&data, &copy).unwrap();

    let checked = run(&["log", "check", data.to_str().unwrap()]);
    assert!(checked.code == 0 && checked.err.contains("was not closed cleanly"), "{checked:?}");
    let saved = run(&["snapshot", "save", archive.to_str().unwrap(), "--dir", copy.to_str().unwrap()]);
    assert!(saved.code == 0 && archive.exists(), "{saved:?}");
    run(&["recover", "--yes", "--force-new-cluster", data.to_str().unwrap()]).ok();
    for dir in [data, copy] {
        let server = Server::leading(&dir, 1, &address);
        assert_eq!(["in the snapshot", "in the log"].map(|key| server.run(&["get", key]).ok()), ["1", "2"]);
        assert_eq!(server.terminate(), 0);
        assert!(d_engine::recovery::is_sealed(&dir).unwrap());
    }
}

#[cfg(feature = "redb")]
#[test]
fn a_node_serves_on_redb() {
    serves("redb");
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_node_serves_on_rocksdb() {
    serves("rocksdb");
}

#[cfg(feature = "etcd")]
#[test]
fn a_directory_of_etcd_is_not_served_as_an_empty_store() {
    let data = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(data.path().join("member/snap")).unwrap();
    std::fs::write(data.path().join("member/snap/db"), "").unwrap();
    let ports = ["serve", "--listen=127.0.0.1:0", "--etcd-listen=127.0.0.1:0"];
    run(&[&ports[..], &["--data", data.path().to_str().unwrap()]].concat()).failed(2, "is an etcd data directory");
    assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 1);
}
