//! Users and tokens on the command line.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use crate::common::{Ran, Server, d_engine};

impl Server {
    /// A command with a token in the environment.
    fn run_as(&self, token: &str, arguments: &[&str]) -> Ran {
        let mut command = d_engine(&[arguments, &["--endpoints", &self.address]].concat());
        command.env("D_ENGINE_TOKEN", token).output().unwrap().into()
    }
}

#[test]
fn an_operator_turns_access_control_on_grants_and_takes_away() {
    let server = Server::temporary();
    server.run(&["put", "app/k", "v"]).ok();
    let turned = server.run(&["access", "on"]);
    assert!(turned.err.contains("--token-file"), "{turned:?}");
    let admin = turned.ok();
    assert!(admin.starts_with("admin.") && admin.len() == 70, "standard output is the token alone: {admin}");
    let refused = server.run(&["get", "app/k"]).failed(1, "the request has no token");
    assert!(refused.err.contains("D_ENGINE_TOKEN"), "{refused:?}");

    let app = server.run_as(&admin, &["access", "grant", "app", "--read", "app/", "-o", "plain"]).ok();
    assert_eq!(server.run_as(&app, &["get", "app/k"]).ok(), "v");
    let denied = server.run_as(&app, &["put", "app/k", "w"]).failed(1, "requires write on the key \"app/k\"");
    // The command that it suggests works as it stands, by an admin.
    let suggested = denied.err.lines().find_map(|line| line.strip_prefix("try: d-engine ")).unwrap();
    let arguments: Vec<&str> = suggested.split(' ').collect();
    let mut grant = d_engine(&arguments);
    Ran::from(grant.env("D_ENGINE_TOKEN", &admin).output().unwrap()).ok();
    server.run_as(&app, &["put", "app/k", "w"]).ok();
    server.run_as(&app, &["status"]).ok();
    server.run_as(&app, &["member", "list"]).ok();

    let listed = server.run_as(&admin, &["access", "list", "-o", "json"]).ok();
    assert!(listed.contains(r#""name":"app""#) && !listed.contains(&app[10..]), "{listed}");
    server.run_as(&admin, &["access", "revoke", "app", "--write=app/k"]).ok();
    server.run_as(&app, &["put", "app/k", "x"]).failed(1, "requires write");
    server.run_as(&admin, &["access", "revoke", "admin"]).failed(1, "the last admin");
    let renewed = server.run_as(&admin, &["access", "token", "app"]).ok();
    server.run_as(&app, &["get", "app/k"]).failed(1, "the token was replaced");
    assert_eq!(server.run_as(&renewed, &["get", "app/k"]).ok(), "w");
    server.run_as(&admin, &["access", "revoke", "app"]).ok();
    server.run_as(&renewed, &["get", "app/k"]).failed(1, "the user was removed");
    server.run_as(&admin, &["access", "off"]).ok();
    assert_eq!(server.run(&["get", "app/k"]).ok(), "w");
}

#[test]
fn revoking_a_write_grant_leaves_no_read_access() {
    let server = Server::temporary();
    server.run(&["put", "app/k", "v"]).ok();
    let admin = server.run(&["access", "on"]).ok();
    let app = server.run_as(&admin, &["access", "grant", "app", "--write", "app/", "-o", "plain"]).ok();
    assert_eq!(server.run_as(&app, &["get", "app/k"]).ok(), "v");
    server.run_as(&admin, &["access", "revoke", "app", "--write", "app/"]).ok();
    server.run_as(&app, &["get", "app/k"]).failed(1, "requires read");
}

#[test]
fn the_first_suggested_grant_suffices_for_a_command_that_reads_and_writes() {
    let server = Server::temporary();
    let admin = server.run(&["access", "on"]).ok();
    let app = server.run_as(&admin, &["access", "grant", "app", "--read", "lock/readable/", "-o", "plain"]).ok();
    let run_line = |token: &str, line: &str| {
        let arguments: Vec<&str> = line.split(' ').collect();
        let mut command = d_engine(&arguments);
        Ran::from(command.env("D_ENGINE_TOKEN", token).env("D_ENGINE_ENDPOINTS", &server.address).output().unwrap())
    };
    for (line, code) in [("cas k v --absent", 1), ("lock hidden true", 125), ("lock readable true", 125)] {
        let denied = run_line(&app, line).failed(code, "requires write");
        let suggested = denied.err.lines().find_map(|line| line.strip_prefix("try: d-engine ")).unwrap();
        run_line(&admin, suggested).ok();
        run_line(&app, line).ok();
    }
}

#[test]
fn a_token_file_is_read_however_it_was_saved_and_never_repeated() {
    let server = Server::temporary();
    let admin = server.run(&["access", "on", "--admin", "root"]).ok();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    let with_file = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        server.run(&["access", "list", "--token-file", file.to_str().unwrap()])
    };
    for saved in [format!("{admin}\n"), format!("\u{feff}{admin}\r\n"), format!("\n{admin}\n\n")] {
        with_file(saved.as_bytes()).ok();
    }
    let cut = with_file(&admin.as_bytes()[..40]).failed(2, "64 hexadecimal digits");
    assert!(cut.err.contains("token") && !cut.err.contains(&admin[10..30]), "{cut:?}");
    let utf16: Vec<u8> = format!("\u{feff}{admin}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    with_file(&utf16).ok();
    let missing = server.run(&["access", "list", "--token-file", "no-such-file"]);
    assert!(missing.code == 2 && missing.err.contains("no-such-file"), "{missing:?}");
    // Another user of the machine would see it among the processes.
    let flag = server.run(&["access", "list", "--token", &admin]);
    assert!(flag.code == 2 && !flag.err.contains(&admin), "{flag:?}");
}

#[test]
fn a_token_that_cannot_be_written_changes_nothing() {
    let server = Server::temporary();
    let unread = |token: &str, arguments: &[&str]| {
        let (_, writer) = std::io::pipe().unwrap();
        let mut command = d_engine(&[arguments, &["--endpoints", &server.address]].concat());
        Ran::from(command.env("D_ENGINE_TOKEN", token).stdout(writer).output().unwrap())
    };
    unread("", &["access", "on"]).failed(1, "Nothing was changed");
    let admin = server.run(&["access", "on"]).ok();
    let again = server.run_as(&admin, &["access", "on"]).failed(1, "access control is already on\n");
    assert_eq!(again.out, "");
    unread(&admin, &["access", "token", "admin"]).failed(1, "Nothing was changed");
    unread(&admin, &["access", "grant", "app"]).failed(1, "Nothing was changed");
    let dir = tempfile::tempdir().unwrap();
    for path in [dir.path().to_owned(), dir.path().join("missing/token"), dir.path().join("missing/")] {
        server
            .run_as(&admin, &["access", "token", "admin", "--token-out", path.to_str().unwrap()])
            .failed(1, "Nothing was changed");
    }
    assert_eq!(server.run_as(&admin, &["access", "list", "-o", "plain"]).ok(), "admin\teverything (admin)");
}

#[test]
fn a_token_file_is_rotated_in_place_and_a_lost_one_is_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("admin.token"));
    let (server, path) = (Server::alone(&data), file.to_str().unwrap());
    let (stored, mode) = (|| fs::read_to_string(&file).unwrap(), || fs::metadata(&file).unwrap().mode() & 0o777);
    server.run(&["access", "on", "--token-out", path]).ok();
    let first = stored();
    assert_eq!(mode(), 0o600);
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    let rotate = ["access", "token", "admin", "--token-file", path, "--token-out", path];
    let rotated = server.run(&[&rotate[..], &["--overlap", "7200", "--ttl", "864000"]].concat());
    assert!(rotated.err.contains("no admin will have a permanent token"), "{rotated:?}");
    rotated.ok();
    server.run_as(&first, &["access", "grant", "admin", "--ttl", "60"]).failed(1, "--ttl applies only to a new user");
    let second = stored();
    assert!(second != first && mode() == 0o640);
    let listed = server.run_as(&first, &["access", "list"]).ok();
    assert!(listed.contains("in 2 hours, in 10 days"), "{listed}");

    fs::remove_file(&file).unwrap();
    let recover = |data: &Path| {
        let arguments = ["access", "recover", data.to_str().unwrap(), "--token-out", path, "--timeout", "120"];
        Ran::from(d_engine(&arguments).output().unwrap())
    };
    recover(&dir.path().join("missing")).failed(1, "cannot recover an admin through");
    recover(&data).ok();
    server.run_as(&stored(), &["access", "list"]).ok();
    server.run_as(&second, &["access", "list"]).failed(1, "the token was replaced");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "no temporary file is left");
}

#[cfg(feature = "etcd")]
#[test]
fn a_protected_etcd_snapshot_stays_protected_unless_access_is_turned_off() {
    use d_engine_etcd::proto::mvccpb::KeyValue;
    use d_engine_etcd::snapshot_file::Writer;

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("etcd.db");
    let mut writer = Writer::new(fs::File::create_new(&file).unwrap()).unwrap();
    let (key, value) = ("k".into(), "v".into());
    writer.key(&KeyValue { key, value, create_revision: 2, mod_revision: 2, version: 1, lease: 0 }).unwrap();
    writer.protect();
    writer.finish(2).unwrap();
    let file = file.to_str().unwrap();
    let restore = |name: &str, flags: &[&str]| {
        let data = dir.path().join(name);
        let address = crate::common::free_address();
        let members = format!("1={address}");
        let arguments =
            ["snapshot", "restore", file, "--node-id", "1", "--members", &members, "--dir", data.to_str().unwrap()];
        let ran = crate::common::run(&[&arguments[..], flags].concat());
        assert_eq!(ran.code, 0, "{ran:?}");
        (Server::leading(&data, 1, &address), ran.err)
    };

    let (protected, said) = restore("protected", &[]);
    protected.run(&["get", "k"]).failed(1, "the request has no token");
    let data = said.lines().find_map(|line| line.split_once("d-engine access recover ")).unwrap().1;
    let admin = crate::common::run(&["access", "recover", data, "--timeout", "120"]).ok();
    assert_eq!(protected.run_as(&admin, &["get", "k"]).ok(), "v");
    let import = ["import", "etcd", "--snapshot", file, "--overwrite"];
    protected.run_as(&admin, &import).ok();

    let (open, _) = restore("open", &["--access-off"]);
    assert_eq!(open.run(&["get", "k"]).ok(), "v");
    open.run(&import).failed(1, "access control is off in the target cluster");
    open.run(&[&import[..], &["--access-off"]].concat()).ok();
}

#[test]
fn any_name_gets_a_working_token_and_stays_text() {
    let server = Server::temporary();
    let admin = server.run(&["access", "on", "--admin", "system:root"]).ok();
    let name = "é/x y\t\n\u{1b}[2J";
    let token = server.run_as(&admin, &["access", "grant", name, "--backup", "--monitor"]).ok();
    let denied = server.run_as(&token, &["get", "k"]).failed(1, "has backup, monitor");
    assert!(!denied.err.contains(['\t', '\u{1b}']) && denied.err.lines().count() == 2, "{denied:?}");
    let plain = server.run_as(&admin, &["access", "list", "-o", "plain"]).ok();
    assert_eq!(plain.lines().map(|line| line.split('\t').count()).collect::<Vec<_>>(), [2, 2], "{plain}");
    let json = server.run_as(&admin, &["access", "list", "-o", "json"]).ok();
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["users"][1]["name"], name);
    assert!(!server.run_as(&admin, &["access", "revoke", name]).ok().contains('\u{1b}'));
}
