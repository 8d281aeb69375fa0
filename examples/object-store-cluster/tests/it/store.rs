//! What the laws do not cover.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use d_engine_core::{Backend as _, BackendOptions, Bytes, Error, KvStore as _, RemoteStores as _, WriteBatch};
use object_store::ObjectStoreExt as _;
use object_store_cluster::{Bucket, BucketStore};
use tempfile::{TempDir, tempdir};

use crate::support::seaweed::{Seaweed, options};

fn in_directory(bucket: &TempDir) -> BackendOptions {
    BackendOptions::default().with("url", format!("file://{}", bucket.path().display()))
}

fn commit(store: &BucketStore, value: &str) -> Result<(), Error> {
    let mut batch = WriteBatch::new();
    batch.put("key", value.to_owned());
    store.write(batch).and_then(|()| store.flush())
}

/// The objects of one kind in the store that `dir` names, oldest first.
fn objects(bucket: &TempDir, dir: &TempDir, kind: &str) -> Vec<PathBuf> {
    let store = bucket.path().join(Bucket.name_in(dir.path()).unwrap().unwrap());
    let mut paths = Vec::from_iter(fs::read_dir(store.join(kind)).unwrap().map(|entry| entry.unwrap().path()));
    paths.sort();
    paths
}

#[test]
fn a_compaction_that_meets_a_damaged_or_missing_table_fails_the_store() {
    for is_missing in [false, true] {
        let [bucket, dir] = [(); 2].map(|()| tempdir().unwrap());
        let store = BucketStore::open(dir.path(), &in_directory(&bucket)).unwrap();
        commit(&store, "first").unwrap();
        let table = objects(&bucket, &dir, "compacted").remove(0);
        let mut bytes = fs::read(&table).unwrap();
        bytes[10] ^= 1;
        if is_missing {
            fs::remove_file(table).unwrap()
        } else {
            fs::write(table, bytes).unwrap()
        }
        let error = (0..40).try_for_each(|_| commit(&store, "later")).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
    }
}

#[test]
fn an_old_owner_stays_fenced_after_a_garbage_collection() {
    let [bucket, dir, copy] = [(); 3].map(|()| tempdir().unwrap());
    let old = BucketStore::open(dir.path(), &in_directory(&bucket)).unwrap();
    commit(&old, "old").unwrap();
    Bucket.attach(&Bucket.name_in(dir.path()).unwrap().unwrap(), copy.path()).unwrap();
    let new = BucketStore::open(copy.path(), &in_directory(&bucket)).unwrap();
    (0..3).for_each(|_| commit(&new, "new").unwrap());
    objects(&bucket, &dir, "manifest").iter().rev().skip(1).for_each(|path| fs::remove_file(path).unwrap());
    assert!(matches!(commit(&old, "stale"), Err(Error::Locked { .. })));
    commit(&new, "newer").unwrap();
}

#[test]
fn renewing_a_label_in_s3_neither_creates_nor_deletes_an_object() {
    let server = Seaweed::new();
    let options = options(server.address());
    let dir = tempdir().unwrap();
    drop(BucketStore::open(dir.path(), &options).unwrap());
    let name = Bucket.name_in(dir.path()).unwrap().unwrap();
    // What version 0.3.6 leaves.
    for number in [41, 42] {
        let path = format!("test/{name}/label/{number:020}").into();
        server.as_admin(async |bucket| bucket.put(&path, number.to_string().into()).await).unwrap();
    }
    let paths = || Vec::from_iter(server.objects().into_iter().map(|object| object.location));
    let before = paths();
    for [expected, new] in [["42", "a"], ["a", "b"], ["b", "c"]] {
        assert!(Bucket.replace_label(&name, Some(expected), new, &options).unwrap());
        assert_eq!(Bucket.label(&name, &options).unwrap().as_deref(), Some(new));
    }
    assert_eq!(paths(), before);
}

#[test]
fn the_options_are_checked_without_a_server() {
    let valid = || options(([127, 0, 0, 1], 1).into());
    Bucket::check_options(&valid()).unwrap();
    for (name, value) in [
        ("url", "/a/path"),
        ("url", "file://relative/path"),
        ("url", "s3://user:password@bucket"),
        ("url", "gs://bucket"),
        ("endpoint", "localhost:9000"),
        ("access_key_id", "id\n"),
        ("region", ""),
        ("timeout_s", "0"),
    ] {
        let error = Bucket::check_options(&valid().with(name, value)).unwrap_err();
        assert!(matches!(error, Error::Invalid { .. }) && error.to_string().contains(name), "{value}: {error}");
    }
    let without_key = BackendOptions::default().with("url", "s3://bucket");
    assert!(Bucket::check_options(&without_key).unwrap_err().to_string().contains("access_key_id"));
}

#[test]
fn a_wrong_key_or_bucket_is_not_an_outage() {
    let server = Seaweed::new();
    for (name, value) in [("secret_access_key", "wrong"), ("url", "s3://absent")] {
        let wrong = options(server.address()).with(name, value);
        let error = BucketStore::open(tempdir().unwrap().path(), &wrong).err().unwrap();
        assert!(matches!(error, Error::Backend(_)) && error.to_string().contains("rejected"), "{name}: {error}");
    }
}

#[test]
fn a_request_timeout_is_an_outage_despite_its_status() {
    for (code, is_outage) in [("RequestTimeout", true), ("RequestTimeTooSkewed", false)] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = options(listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let body = format!("<Error><Code>{code}</Code></Error>");
            for mut stream in listener.incoming().flatten() {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                let head = format!("Connection: close\r\nContent-Length: {}", body.len());
                let _ = write!(stream, "HTTP/1.1 400 Bad Request\r\n{head}\r\n\r\n{body}");
            }
        });
        let error = BucketStore::open(tempdir().unwrap().path(), &options).err().unwrap();
        assert_eq!(error.is_unavailable(), is_outage, "{code}: {error}");
    }
}

#[test]
fn a_read_only_handle_keeps_its_contents_while_the_owner_writes_and_compacts() {
    let [bucket, dir, copy] = [(); 3].map(|()| tempdir().unwrap());
    let owner = BucketStore::open(dir.path(), &in_directory(&bucket)).unwrap();
    commit(&owner, "old").unwrap();
    Bucket.attach(&Bucket.name_in(dir.path()).unwrap().unwrap(), copy.path()).unwrap();
    let reader = BucketStore::open(copy.path(), &in_directory(&bucket).read_only()).unwrap();
    // More tables than SlateDB accepts without a compaction.
    (0..40).for_each(|_| commit(&owner, "new").unwrap());
    assert_eq!(reader.get(b"key").unwrap().unwrap(), "old");
    assert_eq!(owner.get(b"key").unwrap().unwrap(), "new");
}

#[test]
fn replaced_and_incomplete_generations_are_deleted() {
    let [bucket, dir] = [(); 2].map(|()| tempdir().unwrap());
    let store = BucketStore::open(dir.path(), &in_directory(&bucket)).unwrap();
    let pairs = |count: u8| (0..count).map(|key| Ok((Bytes::from(vec![key]), Bytes::from(vec![0; 100_000]))));
    store.replace_all(&mut pairs(30)).unwrap();
    store.replace_all(&mut pairs(2)).unwrap();
    store.replace_all(&mut pairs(30).chain([Err(Error::corrupt("the snapshot"))])).unwrap_err();
    store.reclaim_space(0, &|| false).unwrap();
    store.flush().unwrap();
    drop(store);

    let name = object_store::path::Path::from(Bucket.name_in(dir.path()).unwrap().unwrap());
    let objects = object_store::local::LocalFileSystem::new_with_prefix(&bucket).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let keys = runtime.block_on(async {
        let reader = slatedb::DbReader::builder(name, std::sync::Arc::new(objects)).build().await.unwrap();
        let mut all = reader.scan(..).await.unwrap();
        let mut keys = 0;
        while all.next().await.unwrap().is_some() {
            keys += 1;
        }
        keys
    });
    runtime.shutdown_timeout(Duration::from_secs(10));
    assert_eq!(keys, 3, "two pairs, and the number of their generation");
}

#[test]
fn a_store_can_be_reopened_after_it_has_noticed_a_rollback() {
    let server = Seaweed::new();
    let dir = tempdir().unwrap();
    let open = || BucketStore::open(dir.path(), &options(server.address())).unwrap();
    let store = open();
    commit(&store, "kept").unwrap();
    server.save("old");
    commit(&store, "lost").unwrap();
    server.restore("old");
    let error = commit(&store, "refused").unwrap_err();
    assert!(error.to_string().contains("lost committed writes"), "{error}");
    drop(store);
    assert_eq!(open().get(b"key").unwrap().unwrap(), "kept");
}
