//! Commands that root runs on another user's files. Other users cannot set these tests up, and skip them.
#![cfg(target_os = "linux")]

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::common::{Ran, Server};

/// Has no entry in `/etc/passwd`, like the user of the container image.
const USER: u32 = 65_532;

/// Creates a directory that only root can write to, with a binary that everyone can run.
fn workplace() -> Option<TempDir> {
    let dir = rustix::process::geteuid().is_root().then(|| tempfile::tempdir().unwrap())?;
    fs::set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
    shell(dir.path(), &format!("ln '{0}' . || cp '{0}' .", env!("CARGO_BIN_EXE_d-engine"))).ok();
    Some(dir)
}

fn shell(dir: &Path, line: &str) -> Ran {
    Command::new("sh").args(["-ec", line]).current_dir(dir).output().unwrap().into()
}

#[test]
fn a_command_on_another_users_directory_only_reads_or_suggests_one_that_works() {
    let Some(dir) = workplace() else { return };
    let shell = |line: &str| shell(dir.path(), line);
    let probe = shell(&format!("setpriv --reuid {USER} --regid {USER} --clear-groups ./d-engine --version"));
    if probe.err.contains("librocksdb") {
        return eprintln!("skipped, because only root can read the prebuilt RocksDB: {}", probe.err);
    }
    let server = Server::alone(&dir.path().join("home/n1"));
    server.run(&["put", "k", "v"]).ok();
    server.run(&["snapshot", "make"]).ok();
    server.kill();
    // The owner of a volume need not be the node's user.
    shell(&format!("mkdir home/empty; chown {USER} home/n1; ./d-engine log accept-loss home/n1")).ok();
    shell(&format!("chown -R {USER}:{USER} home; chown 0 home/n1; chmod 770 home/n1")).ok();

    let listing = || shell("find home -printf '%p %U %s\\n' -type f -printf '%T@\\n'").ok();
    let before = listing();
    shell("./d-engine log inspect home/n1; ./d-engine log check home/n1").ok();
    let checked = shell("./d-engine serve --check --data home/n1 --listen 127.0.0.1:0");
    assert!(checked.code == 0 && checked.err.contains("whose permissions are not checked"), "{checked:?}");
    assert_eq!(listing(), before);

    for command in [
        "log accept-loss home/n1",
        "snapshot save --dir home/n1 'my archive'",
        "snapshot restore 'my archive' --node-id 1 --members 1=127.0.0.1:1 --dir home/empty",
        "snapshot restore 'my archive' --node-id 1 --members 1=127.0.0.1:1 --dir home/absent",
        "recover --yes --force-new-cluster home/n1",
    ] {
        let before = listing();
        let refused = shell(&format!("./d-engine {command}")).failed(1, "belongs to user");
        assert_eq!(listing(), before, "{command}");
        shell(refused.err.split_once("\ntry: ").unwrap().1).ok();
        assert_eq!(shell("find home -mindepth 2 -user 0").ok(), "", "{command}");
    }
}

#[test]
fn a_renewed_key_keeps_its_group_and_mode() {
    let Some(dir) = workplace() else { return };
    let key = dir.path().join("certs/node1.key");
    shell(dir.path(), "./d-engine certs dev certs node1; chmod 640 certs/node1.key").ok();
    chown(&key, None, Some(USER)).unwrap();
    let old = fs::read(&key).unwrap();
    shell(dir.path(), "./d-engine certs dev certs node1 --renew").ok();
    assert_ne!(fs::read(&key).unwrap(), old);
    let renewed = key.metadata().unwrap();
    assert_eq!((renewed.gid(), renewed.mode() & 0o777), (USER, 0o640));
}
