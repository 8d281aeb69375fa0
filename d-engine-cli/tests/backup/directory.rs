//! A backup in a directory, and bad input.

use std::os::unix::fs::PermissionsExt as _;

use crate::Store;
use crate::common::{Ran, free_address, json};

#[test]
fn a_destroyed_node_is_restored_to_a_point_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("key"), format!("{}\r\n", "5a".repeat(32))).unwrap();
    std::fs::write(path("wrong"), "6b".repeat(32)).unwrap();
    let mut store = Store { url: format!("file://{}", path("my backup")), variables: Vec::new() };
    store.backup("list", &[]).failed(1, "holds no backup");
    assert!(!dir.path().join("my backup").exists());
    store.variables.push(("D_ENGINE__BACKUP__KEY_FILE", path("key")));
    store.survives_a_disaster(store.serve(&dir.path().join("data"), &free_address()), dir.path());

    let out = path("out");
    store.backup("fetch", &[&path("time")]).failed(1, "was not overwritten");
    store.backup("fetch", &[&out, "--key-file", &path("wrong")]).failed(1, "the key file has only");
    store.backup("fetch", &[&out, "--key-file", &path("absent")]).failed(2, "cannot be read");
    store.backup("fetch", &[&out, "--time", "30 days ago"]).failed(1, "before the oldest point");
    store.backup("fetch", &[&out, "--time", "2026-12-24 09:14"]).failed(2, "without a time zone");
    store.backup("fetch", &[&out, "--cluster", "1"]).failed(1, "no backup of cluster");
    store.variables.push(("TZ", "CET-1CEST,M3.5.0,M10.5.0/3".to_owned()));
    store.backup("fetch", &[&out, "--time", "2020-07-01 12:00 local"]).failed(1, "2020-07-01T10:00:00.000Z is before");
    store.backup("fetch", &[&out, "--time", "2020-10-25 02:30 local"]).failed(2, "occurred twice");
    store.backup("fetch", &[&out, "--time", "2020-03-29 02:30 local"]).failed(2, "does not exist");
    store.backup("fetch", &[&out, "--time", "Sun 2020-10-25 02:30:00 CEST"]).failed(1, "T00:30:00.000Z is before");
    store.backup("fetch", &[&out, "--time", "Wed 2020-07-01 12:00:00 CET"]).failed(2, "names a time zone");
    store.variables.push(("TZ", "Europe/Nowhere".to_owned()));
    store.backup("fetch", &[&out, "--time", "2020-07-01 12:00 local"]).failed(2, "cannot be loaded");

    let cluster = dir.path().join("my backup").read_dir().unwrap().next().unwrap().unwrap().path();
    let log = cluster.join("log").read_dir().unwrap().map(|entry| entry.unwrap().path()).max().unwrap();
    std::fs::write(&log, "junk").unwrap();
    let name = log.file_name().unwrap().to_str().unwrap();
    store.backup("fetch", &[&out]).failed(1, name);
    let verified = store.backup("verify", &["--json"]);
    assert!(verified.code == 1 && json(&verified.out)["problems"][0].as_str().unwrap().contains(name), "{verified:?}");
    assert_eq!(json(&verified.err)["exit"], 1);
    assert!(!dir.path().join("out").exists());
}

#[test]
fn with_a_key_an_unencrypted_backup_requires_a_flag() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("key"), "5a".repeat(32)).unwrap();
    let mut store = Store { url: format!("file://{}", path("backup")), variables: Vec::new() };
    store.put(&store.serve(&dir.path().join("data"), &free_address()), "colour", "blue");
    store.variables.push(("D_ENGINE__BACKUP__KEY_FILE", path("key")));
    store.backup("verify", &[]).failed(1, "--allow-unencrypted");
    store.backup("fetch", &[&path("out")]).failed(1, "--allow-unencrypted");
    for ran in [
        store.backup("verify", &["--allow-unencrypted"]),
        store.backup("fetch", &[&path("out"), "--allow-unencrypted"]),
    ] {
        assert!(ran.code == 0 && ran.err.contains("without encryption"), "{ran:?}");
    }
}

#[test]
fn a_wrong_url_or_missing_credentials_stop_serve_at_once_and_show_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    // If the check for credentials were broken, these requests would stay on loopback.
    let nobody = format!("http://{}", free_address());
    for (url, cause) in [
        ("s3://bucket/prod", "no credentials were found"),
        ("s3://id:hunter2@bucket/prod", "must not contain credentials"),
        ("bucket/prod", "is not a URL"),
    ] {
        let variables = ["AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"].map(|name| (name, nobody.clone())).into();
        let (store, setting) = (Store { url: url.to_owned(), variables }, format!("backup.url={url}"));
        let mut serve = store.command(&["serve", "--exit-with-parent", "--listen", &free_address(), "--set", &setting]);
        let served = Ran::from(serve.arg("--data").arg(dir.path().join("data")).output().unwrap());
        let shown = Ran::from(store.command(&["config", "--set", &setting]).output().unwrap());
        for ran in [served.failed(2, cause), store.backup("list", &[]).failed(2, cause), shown] {
            assert!(!format!("{ran:?}").contains("hunter2"), "{ran:?}");
        }
    }
    assert!(!dir.path().join("data").exists());
}

#[test]
fn a_directory_is_private_loses_its_partial_uploads_and_gets_a_base_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let first = |dir: &std::path::Path| dir.read_dir().unwrap().next().unwrap().unwrap().path();
    let store = Store { url: format!("file://{}/backup", dir.path().display()), variables: Vec::new() };
    let server = store.serve(&dir.path().join("data"), &free_address());
    store.put(&server, "colour", "blue");
    let cluster = first(&dir.path().join("backup"));
    let base = first(&cluster.join("base"));
    let (partial, foreign) = (base.with_extension("archive#1"), base.with_file_name("notes#1"));
    [&partial, &foreign].into_iter().for_each(|path| std::fs::write(path, "x").unwrap());
    assert!(json(&store.backup("base", &["--json"]).ok())["index"].is_u64());
    assert_eq!((partial.exists(), foreign.exists()), (false, true));
    let [of_cluster, of_base] = [cluster, base].map(|path| path.metadata().unwrap().permissions().mode());
    assert_eq!((of_cluster & 0o077, of_base & 0o077), (0, 0));

    store.put(&server, "colour", "red");
    let last = server.json(&["put", "colour", "green"])["index"].as_u64();
    assert_eq!(server.terminate(), 0);
    assert!(json(&store.backup("list", &["--json"]).ok())["stretches"][0]["last_index"].as_u64() >= last);
    let unserved = store.backup("base", &["--timeout", "1"]);
    assert!(unserved.code == 1 && unserved.err.contains("no new base"), "{unserved:?}");
}
