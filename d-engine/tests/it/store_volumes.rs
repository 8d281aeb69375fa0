//! Restores, rebuilds and recoveries leave `log`, `kv` and `snapshots` on their own volumes. Symbolic links stand for mounts.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::recovery::{Restore, Survivor, file_stores, restore};
use d_engine::{Error, StartupError};

const STORES: [&str; 3] = ["log", "kv", "snapshots"];

/// Creates the data directory `dir` with an empty volume for each store.
pub(crate) fn attach(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    for store in STORES {
        fs::create_dir_all(dir.with_extension(store).join("lost+found")).unwrap();
        fs::create_dir_all(dir.with_extension(store).join(".snapshot")).unwrap();
        symlink(dir.with_extension(store), dir.join(store)).unwrap();
    }
}

pub(crate) fn assert_attached(dir: &Path) {
    for store in STORES {
        assert_eq!(fs::read_link(dir.join(store)).unwrap(), dir.with_extension(store));
        assert!(dir.join(store).join("lost+found").exists());
        assert!(dir.join(store).join(".snapshot").exists());
    }
}

/// Runs the node in `dir` to store a value, and returns the previous one.
async fn swap(dir: &Path, value: &'static str) -> String {
    let node = d_engine::start(dir).await.unwrap();
    let previous = node.get("k").await.unwrap().value.unwrap_or_default();
    node.put("k", value).await.unwrap();
    node.snapshot().await.unwrap();
    node.shutdown().await.unwrap();
    String::from_utf8(previous.to_vec()).unwrap()
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.retain(|name| !name.starts_with('.') && name != "lost+found");
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_stay_in_place_whether_a_recovery_or_a_restore_succeeds_or_fails() {
    let root = tempfile::tempdir().unwrap();
    let [dir, restored, file] = ["node", "restored", "archive"].map(|name| root.path().join(name));
    let failing = |dir: &Path| {
        file_stores(dir).and_then(|it| if dir.ends_with("node") { Ok(it) } else { Err(Error::backend("no")) })
    };
    attach(&dir);
    swap(&dir, "old").await;
    Survivor::open(&dir, failing).await.unwrap().force_new_cluster().await.unwrap_err();
    assert!(STORES.iter().all(|store| names(&dir.join(store).join(".aside")).is_empty()));
    let old = Survivor::open(&dir, file_stores).await.unwrap().force_new_cluster().await.unwrap().old;
    assert_eq!(swap(&dir, "new").await, "old");
    assert_attached(&dir);

    let snapshot = Survivor::open(old, file_stores).await.unwrap().into_snapshot().await.unwrap();
    let archive = save(snapshot, &file, SaveOptions::default(), |_, _| {}).await.unwrap();
    let request = Restore::new(1, [(1, "127.0.0.1:9081")]);
    attach(&restored);
    restore(archive, &restored, request.clone(), failing).await.unwrap_err();
    restore(Archive::open(file).unwrap(), &restored, request, file_stores).await.unwrap();
    assert_eq!(swap(&restored, "").await, "old");
    assert_attached(&restored);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_that_is_interrupted_while_it_empties_a_volume_is_completed_by_the_next() {
    for (moved, collected_in) in [(1, "moving"), (usize::MAX, "moving"), (usize::MAX, "replaced-1-log")] {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("node");
        attach(&dir);
        swap(&dir, "old").await;
        swap(&dir.join(".recovered-1"), "new").await;
        fs::write(dir.join("REPLACED"), "").unwrap();
        let (log, collected) = (dir.join("log"), dir.join("log/.aside").join(collected_in));
        fs::create_dir_all(&collected).unwrap();
        names(&log).iter().rev().take(moved).for_each(|name| fs::rename(log.join(name), collected.join(name)).unwrap());
        assert!(matches!(d_engine::start(&dir).await, Err(StartupError::Replaced { .. })));

        drop(Survivor::open(&dir, file_stores).await.unwrap());
        fs::remove_file(dir.join(".replaced-1/REPLACED")).unwrap();
        assert_eq!([swap(&dir, "").await, swap(&dir.join(".replaced-1"), "").await], ["new", "old"]);
        assert_attached(&dir);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_moved_state_is_rebuilt_and_a_shared_volume_is_never_emptied() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("node");
    attach(&dir);
    swap(&dir, "first").await;
    fs::create_dir_all(dir.join("kv/.aside/moving")).unwrap();
    assert_eq!(swap(&dir, "second").await, "first");
    assert!(names(&dir.join("kv/.aside"))[0].starts_with("damaged-"));

    fs::rename(dir.with_extension("log"), dir.join("kv/inner")).unwrap();
    symlink(dir.join("kv/inner"), dir.with_extension("log")).unwrap();
    let error = Survivor::open(&dir, file_stores).await.unwrap().force_new_cluster().await.unwrap_err();
    assert!(error.to_string().contains("a directory of its own"), "{error}");
    assert_eq!(swap(&dir, "").await, "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hidden_file_on_a_new_volume_is_no_trace_of_an_earlier_run() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("node");
    attach(&dir);
    fs::write(dir.join("kv/.keep"), "").unwrap();
    assert_eq!(swap(&dir, "first").await, "");
}
