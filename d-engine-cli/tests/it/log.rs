//! `log inspect` and `log check` show what a stopped node has on its disk, damage included, and change nothing.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::common::{NEW_CLUSTER, Ran, Server, json, run};

/// The data directory of a node that has written a few keys and stopped.
fn stopped() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::alone(dir.path());
    for key in 0..5 {
        server.run(&["put", &format!("key {key}"), "value"]).ok();
    }
    assert_eq!(server.terminate(), 0);
    dir
}

fn look(what: &str, dir: &Path, more: &[&str]) -> Ran {
    let before = image(dir);
    let ran = run(&[&["log", what, dir.to_str().unwrap()], more].concat());
    assert_eq!(image(dir), before, "log {what} changed the directory");
    ran
}

/// Every file below with its bytes and the time of its last change.
fn image(dir: &Path) -> Vec<(PathBuf, Vec<u8>, std::time::SystemTime)> {
    let mut files = Vec::new();
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                let changed = fs::metadata(&path).unwrap().modified().unwrap();
                files.push((path.clone(), fs::read(&path).unwrap(), changed));
            }
        }
    }
    files.sort();
    files
}

fn first_segment(dir: &Path) -> PathBuf {
    dir.join("log/wal/0000000000000001.wal")
}

#[test]
fn a_sound_directory_is_shown_in_all_formats_and_checked() {
    let dir = stopped();
    let table = look("inspect", dir.path(), &[]).ok();
    for part in ["hard state", "voted for node 1", "SEGMENT", "active", "at index 1: 1=", "log UUID"] {
        assert!(table.contains(part), "{part:?} is not in {table}");
    }
    let shown = json(&look("inspect", dir.path(), &["-o", "json"]).out);
    let last = shown["log"]["last"]["index"].as_u64().unwrap();
    assert!(last >= 6, "{shown}");
    assert_eq!((&shown["segments"][0]["first"], &shown["segments"][0]["last"]), (&1.into(), &last.into()));
    assert_eq!(shown["segments"][0]["end"], shown["segments"][0]["synced"]);
    assert_eq!(shown["hard_state"]["identity"]["formed"], true);
    assert_eq!(shown["damage"], Value::Array(vec![]));
    let plain = look("inspect", dir.path(), &["-o", "plain"]).ok();
    assert!(plain.lines().any(|line| line.starts_with("segment\t1\tactive\t")), "{plain}");

    assert!(look("check", dir.path(), &[]).ok().contains("no corruption found"));
    assert_eq!(look("check", dir.path(), &["-o", "plain"]).ok(), format!("sound\t1..={last}"));
    assert_eq!(json(&look("check", dir.path(), &["-o", "json"]).out)["sound"], true);
    let log = dir.path().join("log");
    assert!(look("check", &log, &[]).ok().contains("no corruption found"), "the directory of the log itself will do");
}

#[test]
fn damage_is_shown_with_its_place_and_entries_and_the_check_fails() {
    let dir = stopped();
    let segment = first_segment(dir.path());
    let mut bytes = fs::read(&segment).unwrap();
    bytes[4096 + 90] ^= 1;
    fs::write(&segment, bytes).unwrap();

    let shown = look("inspect", dir.path(), &["-o", "json"]);
    assert_eq!(shown.code, 0, "{shown:?}");
    let shown = json(&shown.out);
    assert_eq!(shown["damage"][0]["kind"], "corrupt");
    assert_eq!(shown["damage"][0]["first"], 1);
    assert!(shown["damage"][0]["place"].as_str().unwrap().contains("0000000000000001.wal offset 4096"), "{shown}");
    assert_eq!(shown["hard_state"]["voted_for"], 1, "what is sound is shown");
    assert!(look("inspect", dir.path(), &[]).ok().contains("CORRUPTION"));

    let checked = look("check", dir.path(), &[]).failed(1, "is corrupt in 1 location");
    assert!(checked.err.contains("entries 1..=") && checked.err.contains("never use an older copy"), "{checked:?}");
    assert_eq!(json(&look("check", dir.path(), &["-o", "json"]).out)["sound"], false);
}

#[test]
fn a_directory_without_its_state_files_is_shown_as_far_as_it_goes() {
    for name in ["log_state", "hard_state"] {
        let dir = stopped();
        fs::remove_file(dir.path().join("log").join(name)).unwrap();
        let shown = look("inspect", dir.path(), &["-o", "json"]);
        let shown = json(&shown.out);
        assert!(shown["damage"][0]["place"].as_str().unwrap().contains(&format!("{name} is missing")), "{shown}");
        assert!(shown["segments"][0]["last"].as_u64().unwrap() >= 6, "{shown}");
        look("check", dir.path(), &[]).failed(1, "is missing");
    }
}

/// Writes garbage at offset `at` of the page on which the next batch would begin.
fn write_next_page(dir: &Path, at: usize) {
    let mut segment = fs::read(first_segment(dir)).unwrap();
    let next_batch = segment.iter().rposition(|byte| *byte != 0).unwrap().next_multiple_of(4096);
    segment[next_batch + at..][..100].fill(0xa5);
    fs::write(first_segment(dir), segment).unwrap();
}

#[test]
fn inspect_and_check_tell_a_damaged_tail_from_a_torn_one_as_opening_does() {
    for (at, part, verdict) in [(0, "active, damaged", "votes again"), (512, "active, torn", "is not in doubt")] {
        let dir = stopped();
        write_next_page(dir.path(), at);
        assert!(look("inspect", dir.path(), &["-o", "plain"]).out.contains(part), "{part}");
        let check = look("check", dir.path(), &[]);
        if at == 0 {
            check.failed(1, "the last batch is damaged");
        } else {
            check.ok();
        }
        assert!(run(&["log", "accept-loss", dir.path().to_str().unwrap()]).ok().contains(verdict), "{part}");
    }
}

#[test]
fn accept_loss_ends_the_doubt_about_a_stopped_nodes_log_and_creates_nothing() {
    let dir = stopped();
    let accept = || run(&["log", "accept-loss", dir.path().to_str().unwrap()]);
    write_next_page(dir.path(), 0);
    assert!(accept().ok().contains("votes again"));
    assert!(accept().ok().contains("is not in doubt"));

    let _server = Server::alone(dir.path());
    accept().failed(1, "stop the node first");
    look("accept-loss", tempfile::tempdir().unwrap().path(), &[]).failed(1, "does not contain a log");
}

#[test]
fn a_running_node_and_a_directory_of_something_else_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::alone(dir.path());
    server.run(&["put", "k", "v"]).ok();
    let path = dir.path().to_str().unwrap();
    run(&["log", "inspect", path]).failed(1, "is in use by a running node");
    run(&["log", "check", path, "-o", "json"]);
    server.run(&["put", "k", "w"]).ok();

    let other = tempfile::tempdir().unwrap();
    look("inspect", other.path(), &[]).failed(1, "does not contain a log written by the file engine");
    let nowhere = other.path().join("nowhere");
    run(&["log", "check", nowhere.to_str().unwrap()]).failed(1, "nowhere");
}

/// A directory of another engine is shown through the traits of a copy.
#[cfg(any(feature = "rocksdb", feature = "sled"))]
fn shows_a_directory_of<E: d_engine::storage::StorageEngine>(name: &str, open: impl FnOnce(&std::path::Path) -> E) {
    use d_engine::state_machine::EntryKind;
    use d_engine::storage::{LogStore, MetaStore};
    use d_engine::{Entry, HardState};

    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    engine.meta_store().save_hard_state(&HardState::new(7, Some(2), None)).unwrap();
    let entries = (1..=5).map(|index| Entry::new(index, 7, EntryKind::Noop, b"")).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(engine.log_store().persist_entries(entries)).unwrap();
    run(&["log", "check", "--engine", name, dir.path().to_str().unwrap()]).failed(1, "is in use by a running node");
    drop(engine);
    let shown = json(&look("inspect", dir.path(), &["--engine", name, "-o", "json"]).out);
    assert_eq!((&shown["hard_state"]["term"], &shown["log"]["last"]["index"]), (&7.into(), &5.into()));
    assert_eq!(look("check", dir.path(), &["--engine", name, "-o", "plain"]).ok(), "sound\t1..=5");
}

#[cfg(feature = "sled")]
#[test]
fn a_directory_of_sled_is_shown_through_the_traits_of_a_copy() {
    shows_a_directory_of("sled", |dir| d_engine::sled::SledStorageEngine::open(dir).unwrap());
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_directory_of_rocksdb_is_shown_through_the_traits_of_a_copy() {
    shows_a_directory_of("rocksdb", |dir| d_engine::rocksdb::RocksStorageEngine::open(dir).unwrap());
}

/// Damages the key-value data of a stopped node, checks the directory, and salvages it from the log.
fn checks_and_salvages_the_data_of(engine: &str, file: &str) {
    let place = tempfile::tempdir().unwrap();
    let (dir, archive) = (place.path().join("n1"), place.path().join("archive"));
    let (address, value) = (crate::common::free_address(), "v".repeat(300));
    let server = Server::start(&dir, 1, &address, &[NEW_CLUSTER, "--engine", engine]);
    server.wait_for_line("leads");
    server.run(&["put", "key", &value]).ok();
    assert_eq!(server.terminate(), 0);
    let bytes = fs::read(dir.join(file)).unwrap();
    fs::write(dir.join(file), bytes.into_iter().map(|it| if it == b'v' { b'w' } else { it }).collect::<Vec<_>>())
        .unwrap();
    look("check", &dir, &[]).failed(1, dir.join(file).to_str().unwrap());

    let (before, path) = (image(&dir), dir.to_str().unwrap());
    let saved = run(&["snapshot", "save", "--dir", path, archive.to_str().unwrap(), "-o", "json"]);
    assert!(saved.code == 0 && saved.err.contains("INCLUDED from the log: entries 1 to"), "{saved:?}");
    assert!(json(&saved.out)["salvaged"]["lost"].is_null() && image(&dir) == before);
    run(&["recover", "--yes", "--id", "2", "--force-new-cluster", path]).failed(2, "belongs to node 1");
    run(&["recover", "--yes", "--force-new-cluster", path]).ok();
    assert_eq!(Server::leading(&dir, 1, &address).run(&["get", "key"]).ok(), value);
}

#[test]
fn a_damaged_checkpoint_is_found_and_its_state_salvaged() {
    checks_and_salvages_the_data_of("file", "kv/checkpoint");
}

#[cfg(feature = "redb")]
#[test]
fn a_damaged_redb_database_is_found_and_its_state_salvaged() {
    checks_and_salvages_the_data_of("redb", "kv/store");
}
