//! A process that is killed during `replace_all` leaves the old content and no garbage. The laws cover kills at random moments.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, KvStore, WriteBatch};
use d_engine_sled::SledKvStore;

/// The store of the child process. Without this variable, the child's test does nothing.
const DIR: &str = "D_ENGINE_SLED_KILLED_CHILD";
const INSIDE: &str = "inside replace_all";

fn kill_inside_a_replace(dir: &Path) {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["child_that_is_killed_inside_a_replace", "--exact", "--nocapture", "--test-threads=1"])
        .env(DIR, dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let is_inside = BufReader::new(child.stdout.take().unwrap()).lines().any(|line| line.unwrap().ends_with(INSIDE));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(is_inside, "the child exited before it was killed");
}

/// The whole content of one generation.
fn content(generation: u64) -> impl Iterator<Item = (Bytes, Bytes)> {
    let value = Bytes::from(generation.to_string());
    (0..200 + generation % 100).map(move |key| (Bytes::from(format!("key {key:05}")), value.clone()))
}

fn shown(store: &SledKvStore) -> Vec<(Bytes, Bytes)> {
    store.scan(KeyRange::ALL, usize::MAX, Direction::Forward).unwrap()
}

#[test]
fn child_that_is_killed_inside_a_replace() {
    let Ok(dir) = std::env::var(DIR) else { return };
    let store = SledKvStore::open(Path::new(&dir)).unwrap();
    let mut left = 5000;
    let mut pairs = std::iter::from_fn(|| {
        if left == 0 {
            writeln!(std::io::stdout(), "{INSIDE}").unwrap();
            std::thread::park();
        }
        left -= 1;
        Some(Ok((Bytes::from(format!("{:05}", 5000 - left)), Bytes::from_static(b"new"))))
    });
    store.replace_all(&mut pairs).unwrap();
}

#[test]
fn an_interrupted_replace_leaves_the_old_content_and_no_garbage() {
    let dir = tempfile::tempdir().unwrap();
    let store = SledKvStore::open(dir.path()).unwrap();
    let mut batch = WriteBatch::new();
    content(1).for_each(|(key, value)| batch.put(key, value));
    store.write(batch).unwrap();
    drop(store);
    kill_inside_a_replace(dir.path());
    assert_eq!(databases(dir.path()), 2, "the interrupted content is there");
    let store = SledKvStore::open(dir.path()).unwrap();
    assert_eq!(shown(&store), content(1).collect::<Vec<_>>());
    assert_eq!(databases(dir.path()), 1);
    store.replace_all(&mut content(2).map(Ok)).unwrap();
    assert_eq!(shown(&store), content(2).collect::<Vec<_>>());
    drop(store);
    assert_eq!(databases(dir.path()), 1);
}

fn databases(dir: &Path) -> usize {
    dir.read_dir().unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir()).count()
}
