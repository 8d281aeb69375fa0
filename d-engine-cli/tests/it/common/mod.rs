//! Runs the binary: single commands, and node processes that exit with the test.

#![allow(dead_code, unreachable_pub, reason = "every test program uses its own part")]
#![allow(clippy::print_stderr, reason = "a test")]

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use d_engine_harness::processes::{Lifetime, Process};
use rustix::process::{Pid, Signal, kill_process};

/// How long anything that should take a moment may take.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Makes a first start skip the wait for calls from an earlier cluster. `doctor` warns about a node that runs with it.
pub const NEW_CLUSTER: &str = "--set=cluster.new=true";

/// Election timeouts that outlast a slow fsync on a busy machine.
pub const STABLE_LEADER: &[&str] =
    &["--set", "raft.election_timeout_min_ms=1500", "--set", "raft.election_timeout_max_ms=2500"];

/// The binary, with an environment that says nothing to it.
pub fn d_engine(arguments: &[&str]) -> Command {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| std::thread::spawn(let_children_receive_sigint).join().unwrap());
    TURN.with(|_| ());
    let mut command = Command::new(env!("CARGO_BIN_EXE_d-engine"));
    command
        .args(arguments)
        .stdin(Stdio::null())
        .env_remove("D_ENGINE_ENDPOINTS")
        .env_remove("D_ENGINE_TOKEN")
        .env_remove("D_ENGINE_SECRET")
        .env_remove("D_ENGINE_SECRET_FILE")
        .env_remove("RUST_LOG");
    command
}

/// Ten tests that start processes keep two cores busy. More would only make each of them miss its timeouts.
static FREE_TURNS: (Mutex<u32>, Condvar) = (Mutex::new(10), Condvar::new());

thread_local! {
    /// Only a test's own thread, which has the test's name, takes a turn. It keeps that until the test ends.
    static TURN: Option<Turn> = std::thread::current().name().filter(|name| name.contains("::")).map(|_| Turn::wait());
}

struct Turn;

impl Turn {
    fn wait() -> Self {
        *FREE_TURNS.1.wait_while(FREE_TURNS.0.lock().unwrap(), |free| *free == 0).unwrap() -= 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *FREE_TURNS.0.lock().unwrap() += 1;
        FREE_TURNS.1.notify_one();
    }
}

/// A script starts a background job with SIGINT ignored. Children inherit that, and `d-engine lock` respects it. A handler that does
/// nothing has the same effect on this process, but is not inherited.
fn let_children_receive_sigint() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    if ignored.is_some_and(|mask| mask & (1 << (Signal::INT.as_raw() - 1)) != 0) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let _entered = runtime.enter();
        // tokio never removes a handler.
        drop(tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt()).unwrap());
    }
}

/// What a command printed and how it ended.
#[derive(Debug)]
pub struct Ran {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl From<Output> for Ran {
    fn from(output: Output) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        Self { code: output.status.code().unwrap_or(-1), out: text(output.stdout), err: text(output.stderr) }
    }
}

impl Ran {
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out.trim_end().to_owned()
    }

    /// It failed with this exit code, said this, and named a command to try.
    #[track_caller]
    pub fn failed(self, code: i32, said: &str) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        assert!(self.err.contains(said), "{said:?} is not in {self:?}");
        assert!(self.err.contains("\ntry: "), "no command to try in {self:?}");
        self
    }
}

pub fn run(arguments: &[&str]) -> Ran {
    d_engine(arguments).output().unwrap().into()
}

pub fn run_with_input(arguments: &[&str], input: &[u8]) -> Ran {
    let mut command = d_engine(arguments);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The program may refuse before it has read everything.
    let _ = child.stdin.take().unwrap().write_all(input);
    child.wait_with_output().unwrap().into()
}

/// An address that nobody listens on.
pub fn free_address() -> String {
    format!("127.0.0.1:{}", d_engine_harness::processes::free_ports(1).unwrap()[0])
}

/// Founders as `--peers` and `--members` take them, with ids from 1.
pub fn members(addresses: &[String]) -> String {
    d_engine_harness::processes::peers((1..).zip(addresses))
}

pub fn json(text: &str) -> serde_json::Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// The binary as a process that runs on, killed when dropped. Both its output streams go to one file.
pub struct Program {
    process: Process,
    pid: u32,
    log: tempfile::NamedTempFile,
}

impl Program {
    pub fn start(command: Command) -> Self {
        let log = tempfile::NamedTempFile::new().unwrap();
        let process = Process::start(command, log.path(), Lifetime::WithParent).unwrap();
        Self { pid: process.pid().unwrap(), process, log }
    }

    /// The first line with `part` that it has printed or prints within [`PATIENCE`].
    #[track_caller]
    pub fn wait_for_line(&self, part: &str) -> String {
        let started = Instant::now();
        loop {
            if let Some(line) = self.line(part) {
                return line;
            }
            assert!(started.elapsed() < PATIENCE, "no line with {part:?} in\n{}", self.printed());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Whether it has printed a line with `part` so far.
    pub fn has_printed(&self, part: &str) -> bool {
        self.line(part).is_some()
    }

    fn line(&self, part: &str) -> Option<String> {
        let printed = self.printed();
        let whole = printed.rsplit_once('\n').map_or("", |(lines, _)| lines);
        whole.lines().find(|line| line.contains(part)).map(str::to_owned)
    }

    pub fn printed(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log.path()).unwrap()).into_owned()
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    pub fn kill(mut self) {
        self.process.kill().unwrap();
    }

    /// Sends a signal such as TERM, and waits for the exit code.
    pub fn end_by(&mut self, name: &str) -> i32 {
        signal(name, &[self.pid]);
        let mut status = None;
        eventually("it ends", || {
            status = self.process.ended();
            status.is_some()
        });
        status.unwrap().code().unwrap_or(-1)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.printed());
        }
    }
}

/// A node.
pub struct Server {
    program: Program,
    pub address: String,
    /// Removed after the node has ended.
    directory: Option<tempfile::TempDir>,
}

impl std::ops::Deref for Server {
    type Target = Program;

    fn deref(&self) -> &Program {
        &self.program
    }
}

impl Server {
    /// Starts a node and waits until it listens.
    pub fn start(data: &Path, id: u64, address: &str, more: &[&str]) -> Self {
        Self::start_as(d_engine(&[]), data, address, &[&["--id", &id.to_string()], more].concat())
    }

    /// Starts a node by a command that takes the binary's arguments.
    pub fn start_as(mut command: Command, data: &Path, address: &str, more: &[&str]) -> Self {
        command.args(["serve", "--log=error", "--exit-with-parent", "--listen", address, "--data"]);
        command.arg(data).args(more);
        let program = Program::start(command);
        let line = program.wait_for_line("listens on");
        let bound = line.split_once("listens on ").unwrap().1.split(',').next().unwrap();
        Self { program, address: if address.ends_with(":0") { bound } else { address }.to_owned(), directory: None }
    }

    /// A cluster of one on a free port, which no earlier cluster can know.
    pub fn alone(data: &Path) -> Self {
        let server = Self::start(data, 1, &free_address(), &[NEW_CLUSTER]);
        server.wait_for_line("leads");
        server
    }

    /// The same in a temporary directory. On port 0, it does not wait for members of an earlier cluster.
    pub fn temporary() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let server = Self::leading(directory.path(), 1, "127.0.0.1:0");
        Self { directory: Some(directory), ..server }
    }

    /// Starts a node that has its members in its directory or needs none, and waits until it knows a leader.
    pub fn leading(data: &Path, id: u64, address: &str) -> Self {
        let server = Self::start(data, id, address, &[]);
        server.wait_for_line("leads");
        server
    }

    /// One command against this node.
    pub fn run(&self, arguments: &[&str]) -> Ran {
        run(&[arguments, &["--endpoints", &self.address]].concat())
    }

    /// The answer of a command as JSON.
    pub fn json(&self, arguments: &[&str]) -> serde_json::Value {
        json(&self.run(&[arguments, &["-o", "json"]].concat()).ok())
    }

    pub fn run_with_input(&self, arguments: &[&str], input: &[u8]) -> Ran {
        run_with_input(&[arguments, &["--endpoints", &self.address]].concat(), input)
    }

    pub fn kill(self) {
        self.program.kill();
    }

    /// SIGTERM, and the exit code.
    pub fn terminate(mut self) -> i32 {
        self.program.end_by("TERM")
    }
}

/// Three nodes on free ports.
pub struct Cluster {
    pub servers: Vec<Server>,
    pub addresses: Vec<String>,
    /// Additional flags for every node.
    flags: &'static [&'static str],
    directory: tempfile::TempDir,
}

impl Cluster {
    pub fn start() -> Self {
        Self::start_with(&[], &[NEW_CLUSTER])
    }

    /// For tests that rely on the leader staying the same.
    pub fn with_stable_leader() -> Self {
        Self::start_with(STABLE_LEADER, &[NEW_CLUSTER])
    }

    /// Every start of a node uses `flags`, and only this one adds `first_flags`.
    pub fn start_with(flags: &'static [&'static str], first_flags: &[&str]) -> Self {
        let addresses = std::iter::repeat_with(free_address).take(3).collect();
        let mut cluster = Self { servers: Vec::new(), addresses, flags, directory: tempfile::tempdir().unwrap() };
        cluster.start_all_with(first_flags);
        cluster
    }

    pub fn start_all(&mut self) {
        self.start_all_with(&[]);
    }

    fn start_all_with(&mut self, more: &[&str]) {
        self.servers = (1..=3).map(|id| self.node_with(id, more)).collect();
        self.servers.iter().for_each(|server| drop(server.wait_for_line("leads")));
    }

    /// Starts the node with this id.
    pub fn node(&self, id: usize) -> Server {
        self.node_with(id, &[])
    }

    fn node_with(&self, id: usize, more: &[&str]) -> Server {
        let peers = members(&self.addresses);
        let flags = [&["--peers", peers.as_str()][..], self.flags, more].concat();
        Server::start(&self.data(id), id as u64, &self.addresses[id - 1], &flags)
    }

    /// The data directory of the node with this id.
    pub fn data(&self, id: usize) -> PathBuf {
        self.directory.path().join(format!("n{id}"))
    }

    pub fn run(&self, arguments: &[&str]) -> Ran {
        run(&[arguments, &["--endpoints", &self.addresses.join(",")]].concat())
    }

    /// The answer of a command as JSON.
    pub fn json(&self, arguments: &[&str]) -> serde_json::Value {
        json(&self.run(&[arguments, &["-o", "json"]].concat()).ok())
    }

    /// Transfers leadership until this node leads: on a busy machine the old leader may go on.
    pub fn make_leader(&self, id: usize) {
        eventually("it leads", || {
            self.run(&["leader", "transfer", &id.to_string()]);
            self.run(&["leader", "show", "-o", "plain"]).out.starts_with(&format!("{id}\t"))
        });
    }
}

pub fn signal(name: &str, pids: &[u32]) {
    let signal = match name {
        "CONT" => Signal::CONT,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        "USR1" => Signal::USR1,
        other => panic!("unknown signal {other}"),
    };
    for pid in pids {
        kill_process(Pid::from_raw(i32::try_from(*pid).unwrap()).unwrap(), signal).unwrap();
    }
}

/// An entry of the process table.
struct Listed {
    pid: u32,
    parent: u32,
    is_zombie: bool,
}

/// All processes. Linux has `/proc` but may lack `ps`; on macOS it is the other way round.
fn processes() -> Vec<Listed> {
    let parse = |pid: &str, state_and_parent: &str| {
        let mut fields = state_and_parent.split_whitespace();
        let is_zombie = fields.next()?.starts_with('Z');
        Some(Listed { pid: pid.parse().ok()?, parent: fields.next()?.parse().ok()?, is_zombie })
    };
    if cfg!(target_os = "linux") {
        let read = |entry: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
            parse(entry.file_name().to_str()?, stat.rsplit_once(") ")?.1)
        };
        std::fs::read_dir("/proc").unwrap().flatten().filter_map(read).collect()
    } else {
        let table = Command::new("ps").args(["-A", "-o", "pid=", "-o", "state=", "-o", "ppid="]).output().unwrap();
        let table = Ran::from(table).ok();
        let rows = table.lines().filter_map(|line| line.trim().split_once(' '));
        rows.filter_map(|(pid, rest)| parse(pid, rest)).collect()
    }
}

/// Whether the process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    processes().iter().any(|process| process.pid == pid && !process.is_zombie)
}

pub fn children_of(parent: u32) -> Vec<u32> {
    processes().iter().filter(|process| process.parent == parent).map(|process| process.pid).collect()
}

/// Asks again until it is so.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < PATIENCE, "{what}: not within {PATIENCE:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
