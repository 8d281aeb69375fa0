//! Notifications from `serve` to a service manager such as systemd, and `health` as a container health check.

#![cfg(unix)]

use std::collections::VecDeque;
use std::os::unix::net::UnixDatagram;
use std::time::Instant;

use crate::common::{Cluster, PATIENCE, Server, d_engine, eventually, free_address, members, run};

/// The socket of a service manager.
struct Manager {
    socket: UnixDatagram,
    /// Lines that have come and were not looked at.
    unread: VecDeque<String>,
    directory: tempfile::TempDir,
}

impl Manager {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(directory.path().join("notify")).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self { socket, unread: VecDeque::new(), directory }
    }

    fn start(&self, more: &[&str]) -> Server {
        Server::start_as(self.command(), &self.directory.path().join("n1"), &free_address(), more)
    }

    /// The binary, set up to report here, with a watchdog of 300 ms.
    fn command(&self) -> std::process::Command {
        let mut command = d_engine(&[]);
        command.env("NOTIFY_SOCKET", self.directory.path().join("notify")).env("WATCHDOG_USEC", "300000");
        command
    }

    /// What it has been told since the last call, up to this line.
    #[track_caller]
    fn wait_for(&mut self, line: &str) -> Vec<String> {
        let started = Instant::now();
        let mut told = Vec::new();
        loop {
            while let Some(next) = self.unread.pop_front() {
                told.push(next);
                if told.last().is_some_and(|last| last == line) {
                    return told;
                }
            }
            assert!(started.elapsed() < PATIENCE, "{line} was not told: {told:?}");
            let mut message = [0; 4096];
            let len = self.socket.recv(&mut message).unwrap_or_else(|error| panic!("{line}: {error}, after {told:?}"));
            self.unread.extend(std::str::from_utf8(&message[..len]).unwrap().lines().map(str::to_owned));
        }
    }
}

#[test]
fn the_service_manager_learns_that_a_node_is_ready_lives_and_ends() {
    let mut manager = Manager::new();
    let node = manager.start(&[]);
    let start = manager.wait_for("READY=1");
    assert_eq!(start[0], "STATUS=loading data", "{start:?}");
    manager.wait_for("STATUS=leader in term 2");
    for _ in 0..3 {
        manager.wait_for("WATCHDOG=1");
    }
    assert_eq!(node.terminate(), 0);
    manager.wait_for("STOPPING=1");
}

#[cfg(target_os = "linux")]
#[test]
fn an_abstract_socket_is_notified() {
    use std::os::linux::net::SocketAddrExt as _;

    let mut manager = Manager::new();
    let name = manager.directory.path().display().to_string();
    let address = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
    manager.socket = UnixDatagram::bind_addr(&address).unwrap();
    manager.socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut command = d_engine(&[]);
    command.env("NOTIFY_SOCKET", format!("@{name}"));
    let _node = Server::start_as(command, &manager.directory.path().join("n1"), &free_address(), &[]);
    manager.wait_for("READY=1");
}

#[cfg(target_os = "linux")]
#[test]
fn a_node_serves_and_stops_while_nobody_reads_its_notifications_and_ready_is_not_lost() {
    let mut manager = Manager::new();
    let path = manager.directory.path().join("notify");
    let fill = || {
        let send = || {
            let sender = UnixDatagram::unbound().unwrap();
            sender.set_nonblocking(true).unwrap();
            sender.send_to(b"FILLER=1", &path)
        };
        assert!((0..100_000).any(|_| send().is_err()));
    };
    fill();
    let node = manager.start(&[]);
    node.run(&["put", "k", "v"]).ok();
    manager.wait_for("READY=1");
    manager.wait_for("WATCHDOG=1");
    fill();
    assert_eq!(node.terminate(), 0);
}

#[test]
fn a_node_that_is_stopped_while_it_starts_exits_with_code_0() {
    let mut manager = Manager::new();
    let mut command = d_engine(&["serve", "--exit-with-parent", "--listen", &free_address(), "--data"]);
    command.arg(manager.directory.path().join("n1")).env("NOTIFY_SOCKET", manager.directory.path().join("notify"));
    let mut node = crate::common::Program::start(command);
    manager.wait_for("STATUS=loading data");
    assert_eq!(node.end_by("TERM"), 0);
    Server::alone(&manager.directory.path().join("n1")).run(&["put", "k", "v"]).ok();
}

#[cfg(target_os = "linux")]
#[test]
fn a_node_without_space_for_its_first_files_says_so_and_starts_once_there_is_room() {
    use std::io::Write as _;

    use d_engine_test_suite::{FileSystem, LoopDisk};

    // Written to the stream itself, because the test harness hides what passing tests print.
    let report = |why| drop(writeln!(std::io::stderr().lock(), "a start on a full disk: not checked, {why}"));
    let Ok(disk) = LoopDisk::make(FileSystem::Ext4).map_err(report) else { return };
    let filler = std::fs::File::create(disk.dir().with_file_name("filler")).unwrap();
    // The failed call keeps what it has allocated.
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, 1 << 30).unwrap_err();

    let (mut manager, address) = (Manager::new(), free_address());
    let mut command = manager.command();
    command.args(["serve", "--exit-with-parent", "--listen", &address, "--data"]).arg(disk.dir());
    let node = crate::common::Program::start(command);
    node.wait_for_line("will start once there is room");
    manager.wait_for("READY=1");
    manager.wait_for("WATCHDOG=1");
    run(&["health", &address]).failed(1, "the disk is full");

    filler.set_len(0).unwrap();
    node.wait_for_line("listens on");
    run(&["put", "k", "v", "--endpoints", &address]).ok();
}

#[test]
fn a_founder_is_ready_before_the_others_are_started() {
    let mut manager = Manager::new();
    let others = [free_address(), free_address()];
    let own = free_address();
    let peers = members(&[own.clone(), others[0].clone(), others[1].clone()]);
    let _node = manager.start(&["--peers", &peers, "--advertise", &own]);
    manager.wait_for("READY=1");
    manager.wait_for("STATUS=cannot bootstrap the cluster until these nodes respond: 2, 3");
}

#[test]
fn a_member_is_ready_once_it_has_caught_up() {
    let cluster = Cluster::start();
    let mut manager = Manager::new();
    let _node = manager.start(&["--id", "4", "--join", &cluster.addresses[0]]);
    let start = manager.wait_for("READY=1");
    assert!(!start.iter().any(|line| line.contains("no leader")), "{start:?}");
}

#[test]
fn a_diverged_node_repairs_itself_without_leaving_its_process() {
    let (cluster, mut manager, address, etcd) = (Cluster::start(), Manager::new(), free_address(), free_address());
    let (data, socket) = (manager.directory.path().join("n4"), manager.directory.path().join("notify"));
    let mut flags = vec!["--id", "4", "--join", &cluster.addresses[0], "--set", "repair.automatic=true"];
    flags.extend(["--etcd-listen", &etcd].iter().filter(|_| cfg!(feature = "etcd")));
    let node = Server::start_as(d_engine(&[]), &data, &address, &flags);
    let value = "v".repeat(100);
    let has_value = |node: &Server| node.run(&["get", "k", "--local"]).out.trim() == value;
    cluster.run(&["put", "k", &value]).ok();
    eventually("the node has the value", || has_value(&node));
    node.kill();

    // These bits are a multiple of the CRC's polynomial, so the log stays valid.
    for file in std::fs::read_dir(data.join("log/wal")).unwrap().map(|entry| entry.unwrap().path()) {
        let mut bytes = std::fs::read(&file).unwrap();
        let Some(at) = bytes.windows(value.len()).position(|found| found == value.as_bytes()) else { continue };
        bytes[at..].iter_mut().zip(b"\x41\x06\x71\xdb\x01").for_each(|(byte, bits)| *byte ^= bits);
        std::fs::write(file, bytes).unwrap();
    }
    let mut command = d_engine(&[]);
    command.env("NOTIFY_SOCKET", socket);
    let node = Server::start_as(command, &data, &address, &flags);
    manager.wait_for("READY=1");
    eventually("a check leads to a repair", || {
        cluster.run(&["verify"]);
        data.join("REPAIRS").exists()
    });
    let mut told = manager.wait_for("STATUS=loading data");
    told.extend(manager.wait_for("READY=1"));
    assert!(!told.contains(&"STOPPING=1".to_owned()), "{told:?}");
    eventually("the node has the right value", || has_value(&node));
    eventually("the etcd port is open", || cfg!(not(feature = "etcd")) || std::net::TcpStream::connect(&etcd).is_ok());
    assert_eq!(node.terminate(), 0);
}

#[test]
fn a_health_check_learns_whether_a_node_can_serve() {
    let node = Server::temporary();
    assert_eq!(run(&["health", &node.address]).ok(), "ready");
    run(&["health", &free_address()]).failed(1, "Connection refused");
}
