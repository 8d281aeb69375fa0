//! The program as a server: its tokens, its audit log, a disk quota, and archives of a damaged table.
#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use d_engine::access::AccessToken;
use d_engine::{Client, ClientOptions};
use documents::command::Header;

const PATIENCE: Duration = Duration::from_secs(60);

struct Server {
    process: Child,
    address: String,
    dir: tempfile::TempDir,
}

impl Server {
    fn start() -> Self {
        Self::start_with(|_| {})
    }

    fn start_with(configure: impl FnOnce(&mut Command)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = format!("127.0.0.1:{}", d_engine_harness::processes::free_ports(1).unwrap()[0]);
        for (file, token) in [("admin", "first-secret\r\n"), ("app", "second-secret\n"), ("wrong", "third-secret")] {
            fs::write(dir.path().join(file), token).unwrap();
        }
        let mut command = Command::new(env!("CARGO_BIN_EXE_rocksdb-cluster"));
        configure(&mut command);
        let process = command
            .args(["serve", "--data", "data", "--listen", &address])
            .envs([("DOCUMENTS_ADMIN_TOKEN_FILE", "admin"), ("DOCUMENTS_APP_TOKEN", "second-secret")])
            .current_dir(&dir)
            .stdout(File::create(dir.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        let server = Self { process, address, dir };
        until(|| server.run("snapshot make --token-file admin").1.contains("no entries have been applied"));
        server
    }

    /// Returns whether the command has succeeded, and its output.
    fn run(&self, line: &str) -> (bool, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rocksdb-cluster"));
        command.args(line.split(' ')).env("D_ENGINE_ENDPOINTS", &self.address).env_remove("D_ENGINE_TOKEN");
        let output = command.current_dir(&self.dir).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    fn expect(&self, line: &str, succeeds: bool, text: &str) {
        let (has_succeeded, output) = self.run(line);
        assert!(has_succeeded == succeeds && output.contains(text), "{line}: {output}");
    }

    async fn put(&self, id: &str, document: &str) {
        let client = Client::with_options([&self.address], ClientOptions::default().timeout(PATIENCE)).unwrap();
        let command = Header { client: id.into(), sequence: 1, id: id.into() }.put(document);
        client.with_token(AccessToken::parse_any("second-secret").unwrap()).propose(command).await.unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[track_caller]
fn until(holds: impl Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < PATIENCE);
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[tokio::test]
async fn only_the_admin_downloads_the_data_and_refusals_are_audited() {
    let server = Server::start();
    server.put("a", "{}").await;
    server.expect("snapshot save archive", false, "no token");
    server.expect("snapshot save archive --token-file wrong", false, "token");
    server.expect("snapshot save archive --token-file app", false, "requires backup");
    server.expect("snapshot make --token-file app", false, "requires admin");
    server.expect("member list --token-file app", true, &server.address);
    server.expect("snapshot save archive --token-file admin", true, "verified");
    server.expect("access on --token-file admin", false, "NodeBuilder::authorize");

    let log = || fs::read_to_string(server.dir.path().join("log")).unwrap();
    for parts in [
        [r#"auth="none""#, "snapshot.download", r#"result="refused" reason="no token""#],
        [r#"auth="none""#, "snapshot.download", r#"result="refused" reason="invalid token""#],
        [r#"who="app" auth="token""#, "snapshot.make", r#"result="refused" reason="requires admin""#],
        [r#"who="admin" auth="token""#, "snapshot.download", r#"result="ok""#],
    ] {
        until(|| log().lines().any(|line| parts.iter().all(|part| line.contains(part))));
    }
    assert!(!log().contains("-secret"));
}

#[tokio::test]
async fn an_archive_of_a_damaged_table_is_neither_verified_nor_restored() {
    let server = Server::start();
    server.put("a", &format!(r#"{{"numbers": {:?}}}"#, Vec::from_iter(0..5_000))).await;
    server.expect("snapshot save archive --token-file admin", true, "verified");
    let generation = fs::read_dir(server.dir.path().join("data/state/d-engine.gen-1")).unwrap();
    let tables = generation.flatten().map(|file| file.path()).filter(|path| path.extension() == Some("sst".as_ref()));
    let table = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    File::options().write(true).open(table).unwrap().write_all_at(b"XXXX", 1_000).unwrap();
    server.put("b", "{}").await;

    server.expect("snapshot save archive --force --token-file admin", false, "the state of node 1 is damaged");
    server.expect("snapshot inspect archive", true, "verified");
    let mut names = fs::read_dir(&server.dir).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let damaged = names.find(|name| name.starts_with("archive.damaged-")).unwrap();
    server.expect(&format!("snapshot inspect {damaged}"), false, "was damaged before it was saved");
    let restore = format!("snapshot restore {damaged} --dir restored --node-id 1 --members 1=127.0.0.1:1");
    server.expect(&restore, false, "block checksum mismatch");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_server_resumes_once_a_disk_quota_is_raised() {
    let build = tempfile::tempdir().unwrap();
    let library = build.path().join("quota.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/quota.c");
    assert!(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status().unwrap().success());
    let warnings = build.path().join("warnings");
    let mut server = Server::start_with(|command| {
        command.env("LD_PRELOAD", &library).stderr(File::create(&warnings).unwrap());
    });
    server.put("a", "{}").await;

    let switch = server.dir.path().join("over-quota");
    fs::write(&switch, "").unwrap();
    let client = Client::with_options([&server.address], ClientOptions::default().timeout(Duration::from_secs(1)));
    let client = client.unwrap().with_token(AccessToken::parse_any("second-secret").unwrap());
    let large = format!(r#"{{"text": "{}"}}"#, "x".repeat(512 << 10));
    let log = || fs::read_to_string(&warnings).unwrap();
    // RocksDB meets the quota when it flushes a full memtable.
    for sequence in (1..).take_while(|_| !log().contains("will restart when its data directory is writable again")) {
        assert!(sequence < 100, "{}", log());
        let _ = client.propose(Header { client: "large".into(), sequence, id: "large".into() }.put(&large)).await;
    }
    fs::remove_file(switch).unwrap();

    until(|| server.run("snapshot make --token-file admin").0);
    server.put("b", "{}").await;
    assert!(server.process.try_wait().unwrap().is_none());
}
