//! Plants a marker in each source of text that d-engine did not write, and searches every output for it.
//!
//! This test has no harness, because it is also the program under test.

#![allow(clippy::unwrap_used, reason = "tests")]

#[path = "../it/common/mod.rs"]
mod common;
mod program;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, ExitCode};

use common::{NEW_CLUSTER, Program, Ran, eventually, free_address};

/// Must appear nowhere.
const SECRET: &str = "SECRET_MARKER";
/// May appear only in the log.
const PANIC: &str = "PANIC_MARKER";
/// Stands for keys, values and timer names, which must not appear without a login.
const DATA: &str = "DATA_MARKER";
const LINE_BYTES_MAX: usize = 8 << 10;
const IS_PROGRAM: &str = "FOREIGN_TEXT_PROGRAM";
const SOURCES: [&str; 10] =
    ["panic", "unavailable", "backend", "io", "shortage", "full", "invalid", "corrupt", "scrub", "timer"];

fn main() -> ExitCode {
    if std::env::var_os(IS_PROGRAM).is_some() {
        return program::run();
    }
    let (flags, filters): (Vec<_>, Vec<_>) = std::env::args().skip(1).partition(|word| word.starts_with('-'));
    let is_selected = filters.is_empty() || filters.iter().any(|filter| "foreign_text".contains(filter));
    if is_selected && !flags.iter().any(|flag| flag == "--list" || flag == "--ignored") {
        a_secret_option_is_refused_as_an_argument();
        std::thread::scope(|scope| {
            for source in SOURCES {
                std::thread::Builder::new()
                    .name(source.into())
                    .spawn_scoped(scope, || no_marker_escapes(source))
                    .unwrap();
            }
        });
    }
    ExitCode::SUCCESS
}

fn a_secret_option_is_refused_as_an_argument() {
    let site = Site { dir: tempfile::tempdir().unwrap(), ports: Default::default() };
    let run = |line: String| Ran::from(site.command(&line).output().unwrap());
    for command in ["serve --check", "config", "config init", "doctor", "recover --force-new-cluster data"] {
        for key in ["storage.options.url", "STORAGE.OPTIONS.URL"] {
            let refused = run(format!("{command} --set {key}={SECRET}"));
            assert!(refused.code == 2 && refused.err.contains("D_ENGINE__STORAGE__OPTIONS__URL"), "{refused:?}");
            assert_lacks(&text(refused), &[SECRET]);
        }
    }
    run("config --set storage.engine=talkative --set storage.options.fault=file".to_owned()).ok();
}

fn no_marker_escapes(source: &str) {
    let site = Site { dir: tempfile::tempdir().unwrap(), ports: [(); 3].map(|()| free_address()) };
    let node = site.serve();
    node.wait_for_line("leads");
    site.client("access on --token-out admin --timeout 60").ok();
    site.client("access grant user --write k --token-out user --token-file admin --timeout 60").ok();
    if source == "timer" {
        eventually("the timer is set", || site.client("app call false --token-file admin").code == 0);
    }
    fs::write(site.dir.path().join("fault"), source).unwrap();
    site.check_pages();
    for request in ["get k", "put k v", "get k"] {
        let check = |line: String| assert_lacks(&text(site.client(&line)), &[SECRET, PANIC]);
        std::thread::scope(|scope| {
            scope.spawn(|| check(format!("{request} --token-file user --timeout 1")));
            check(format!("{request} --timeout 1"));
        });
    }
    eventually("an admin sees the cause", || {
        site.client("put k v --token-file user --timeout 1");
        let status = text(site.client("status -o json --token-file admin"));
        assert_lacks(&status, &[SECRET, PANIC]);
        match source {
            "panic" => status.contains("panicked"),
            // A node that waits to reopen its store cannot verify a token, so it refers everyone to the log.
            "backend" => status.contains("see the node's log") && !status.contains(DATA),
            _ => status.contains(DATA),
        }
    });
    node.wait_for_line(DATA);
    site.check_pages();
    if ["unavailable", "scrub", "timer"].contains(&source) {
        assert_lacks(&text(site.client("status -o json --token-file user")), &[SECRET, PANIC, DATA]);
        assert_lacks(&text(site.client("get k --timeout 1")), &[SECRET, PANIC, DATA]);
        assert!(get(&site.ports[1], "/cluster.json").contains("for details, see the node's log"));
    }
    check_log(&node.printed());
    node.kill();

    if !["scrub", "timer"].contains(&source) {
        let node = site.serve();
        node.wait_for_line(DATA);
        site.check_pages();
        check_log(&node.printed());
        node.kill();
    }
    for line in ["log check data", "snapshot save archive --dir data"] {
        let output = site.command(line).output().unwrap();
        // This backend does not declare where its stores are.
        assert!(output.stderr.starts_with(b"warning: the talkative engine cannot open its stores read-only"), "{line}");
        check_log(&text(output.into()));
    }
    check_files(&site.dir.path().join("data"));
}

struct Site {
    dir: tempfile::TempDir,
    /// The node's own port, `http.listen` and `etcd.listen`.
    ports: [String; 3],
}

impl Site {
    fn serve(&self) -> Program {
        let [node, http, etcd] = &self.ports;
        Program::start(self.command(&format!(
            "serve --exit-with-parent --log d_engine=debug --engine talkative --data data --listen {node} --etcd-listen {etcd} \
             --set http.listen={http} --set repair.scrub_interval_ms=1000 {NEW_CLUSTER}"
        )))
    }

    fn client(&self, line: &str) -> Ran {
        self.command(line).args(["--endpoints", &self.ports[0]]).output().unwrap().into()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(line.split(' ')).current_dir(&self.dir).env(IS_PROGRAM, "1").env_remove("D_ENGINE_TOKEN");
        command.env("D_ENGINE__STORAGE__OPTIONS__URL", format!("db://app:{SECRET}@host"));
        command.env("D_ENGINE__STORAGE__OPTIONS__FAULT", self.dir.path().join("fault"));
        command
    }

    fn check_pages(&self) {
        for path in ["/readyz", "/health", "/livez", "/leader", "/status.json", "/cluster.json", "/metrics"] {
            self.ports.iter().for_each(|port| assert_lacks(&get(port, path), &[SECRET, PANIC, DATA]));
        }
    }
}

/// Returns an empty string if the port is closed, as it is during a restart.
fn get(address: &str, path: &str) -> String {
    let mut page = String::new();
    let _ = TcpStream::connect(address).and_then(|mut stream| {
        stream.set_read_timeout(Some(common::PATIENCE))?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut page)
    });
    page
}

fn check_log(log: &str) {
    assert_lacks(log, &[SECRET]);
    log.lines().for_each(|line| assert!(line.len() < LINE_BYTES_MAX, "an unbounded line: {line:.300}"));
}

/// The reasons in marker files are reported to clients later.
fn check_files(data: &Path) {
    let paths = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.metadata().is_ok_and(|it| it.is_file() && it.len() < 1 << 20)) {
        assert_lacks(&String::from_utf8_lossy(&fs::read(path).unwrap()), &[SECRET, PANIC]);
    }
}

fn text(ran: Ran) -> String {
    assert!(!ran.err.contains("Usage:"), "{ran:?}");
    ran.out + &ran.err
}

#[track_caller]
fn assert_lacks(output: &str, markers: &[&str]) {
    for marker in markers {
        assert!(!output.contains(marker), "{marker} follows: {}", output.split(marker).next().unwrap());
    }
}
