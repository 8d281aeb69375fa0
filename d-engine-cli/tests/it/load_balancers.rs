//! The configurations in docs/proxies.md work with real HAProxy and nginx, for clients that can reach no member directly.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use d_engine_harness::processes::socket_owner;

use crate::common::{Program, Ran, Server, d_engine, eventually, free_address, json, members, run};
use crate::proxies::{listen, relay};

/// The name that the page expects in every node's certificate.
const NAME: &str = "lb.example.com";

#[test]
#[ignore = "needs haproxy"]
fn haproxy_serves_a_plain_cluster() {
    Balanced::start(haproxy, false).check();
}

#[test]
#[ignore = "needs haproxy"]
fn haproxy_serves_a_secured_cluster() {
    Balanced::start(haproxy, true).check();
}

#[test]
#[ignore = "needs nginx"]
fn nginx_serves_a_plain_cluster() {
    Balanced::start(nginx, false).check();
}

#[test]
#[ignore = "needs nginx"]
fn nginx_serves_a_secured_cluster() {
    Balanced::start(nginx, true).check();
}

/// Three nodes behind a load balancer.
struct Balanced {
    nodes: Vec<Server>,
    _balancer: Program,
    /// The environment of the commands.
    variables: Vec<(&'static str, String)>,
    directory: tempfile::TempDir,
}

/// What a balancer's configuration is adapted to.
struct Site<'a> {
    directory: &'a Path,
    address: &'a str,
    nodes: &'a [String],
    is_secured: bool,
}

/// Returns the command that starts a balancer, and the CA file with which clients verify it.
type Balancer = fn(&Site) -> (Command, &'static str);

impl Balanced {
    /// A secured cluster requires client certificates and tokens.
    fn start(balancer: Balancer, is_secured: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name).display().to_string();
        let (listen, pids) = ([free_address(), free_address(), free_address()], Arc::default());
        let advertised = listen.clone().map(|address| firewall(address, Arc::clone(&pids)));
        let mut flags = vec![format!("--peers={}", members(&advertised))];
        flags.extend(["min_ms=1500", "max_ms=2500"].map(|limit| format!("--set=raft.election_timeout_{limit}")));
        if is_secured {
            run(&["certs", "dev", &file(""), NAME]).ok();
            let (cert, key) = (format!("{NAME}.pem"), format!("{NAME}.key"));
            let files = [("cert", &*cert), ("key", &key), ("ca", "nodes-ca.pem"), ("client-ca", "clients-ca.pem")];
            flags.extend(files.map(|(flag, name)| format!("--tls-{flag}={}", file(name))));
        }
        let start = |index: usize| {
            let flags: Vec<&str> =
                flags.iter().map(String::as_str).chain(["--advertise", &advertised[index]]).collect();
            Server::start(Path::new(&file(&format!("n{index}"))), index as u64 + 1, &listen[index], &flags)
        };
        let nodes = Vec::from([0, 1, 2].map(start));
        pids.set(nodes.iter().map(|node| node.pid()).collect()).unwrap();
        nodes.iter().for_each(|node| drop(node.wait_for_line("leads")));

        let address = free_address();
        let (command, ca) =
            balancer(&Site { directory: directory.path(), address: &address, nodes: &listen, is_secured });
        let mut variables = vec![("D_ENGINE_ENDPOINTS", address)];
        if is_secured {
            let files =
                [("D_ENGINE_TLS_CA", ca), ("D_ENGINE_TLS_CERT", "client.pem"), ("D_ENGINE_TLS_KEY", "client.key")];
            variables.extend(files.map(|(variable, name)| (variable, file(name))));
        }
        let mut balanced = Self { nodes, _balancer: Program::start(command), variables, directory };
        balanced.until_healthy();
        if is_secured {
            let token = balanced.request(&["access", "on"]);
            balanced.run(&["get", "k"]).failed(1, "the request has no token");
            balanced.variables.push(("D_ENGINE_TOKEN", token));
            let mut anonymous = balanced.command(&["put", "k", "v", "--timeout", "2"]);
            anonymous.env_remove("D_ENGINE_TLS_CERT").env_remove("D_ENGINE_TLS_KEY");
            let ran = Ran::from(anonymous.output().unwrap());
            assert_eq!(ran.code, 1, "a client without a certificate must be refused: {ran:?}");
        }
        balanced
    }

    fn check(mut self) {
        let watch = Program::start(self.command(&["watch", "--prefix", "watched/"]));
        watch.wait_for_line("watching from revision");
        // The balancer gives each command another node, so some of these are forwarded.
        for value in ["1", "2", "3"] {
            self.request(&["put", "watched/k", value]);
            assert_eq!(self.request(&["get", "watched/k"]), value);
            watch.wait_for_line(&format!("watched/k = {value}"));
        }
        self.check_large_requests();
        self.check_lock();
        self.until_healthy();
        assert_eq!(self.request(&["member", "list", "-o", "plain"]).lines().count(), 3);
        eventually("doctor sees every member", || {
            let doctor = self.run(&["doctor"]).out;
            doctor.contains("all 3 members are reachable") && !doctor.contains("d-engine recover")
        });

        let leader: usize = self.request(&["leader", "show", "-o", "plain"])[..1].parse().unwrap();
        self.nodes.remove(leader - 1).kill();
        eventually("a write after the failover", || self.run(&["put", "watched/k", "failover"]).code == 0);
        watch.wait_for_line("watched/k = failover");

        self.nodes.clear();
        let refused = self.run(&["put", "k", "v", "--timeout", "1"]);
        assert_eq!(refused.code, 1, "a write that reached no node has a known outcome: {refused:?}");
    }

    /// nginx limits both a stream and a single request to 1 MiB by default.
    fn check_large_requests(&self) {
        let file = self.directory.path().join("input");
        let (path, value) = (file.to_str().unwrap(), "v".repeat(32 << 10));
        let lines: String = (0..96).map(|key| format!("{{\"key\":\"bulk/{key}\",\"value\":\"{value}\"}}\n")).collect();
        fs::write(&file, lines).unwrap();
        self.request(&["import", path]);
        let listed = self.request(&["range", "bulk/", "-o", "plain"]);
        assert_eq!(listed.lines().filter(|line| line.ends_with(&value)).count(), 96);

        let value = "w".repeat(1 << 20);
        fs::write(&file, &value).unwrap();
        let mut put = self.command(&["put", "large", "-", "--timeout", "30"]);
        Ran::from(put.stdin(fs::File::open(&file).unwrap()).output().unwrap()).ok();
        assert!(self.request(&["get", "large"]) == value);
        self.request(&["snapshot", "save", &format!("{path}.archive")]);
    }

    fn check_lock(&self) {
        let claims = || json(&self.request(&["range", "lock/", "-o", "json"]))["records"].as_array().unwrap().len();
        let mut holder = Program::start(self.command(&["lock", "--ttl", "60", "l"]));
        eventually("the lock is held", || claims() == 1);
        let waiter = Program::start(self.command(&["lock", "--ttl", "60", "l", "echo", "acquired"]));
        waiter.wait_for_line("waiting for lock l");
        assert!(!waiter.has_printed("acquired"));
        assert_eq!(holder.end_by("INT"), 0);
        waiter.wait_for_line("acquired");
    }

    fn until_healthy(&self) {
        eventually("status sees every member", || self.run(&["status"]).err.contains("1 more of the 3 nodes can fail"));
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = d_engine(arguments);
        command.envs(self.variables.iter().cloned());
        command
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        self.command(arguments).output().unwrap().into()
    }

    /// Returns the output of a command that must succeed.
    #[track_caller]
    fn request(&self, arguments: &[&str]) -> String {
        self.run(&[arguments, &["--timeout", "30"]].concat()).ok()
    }
}

fn haproxy(site: &Site) -> (Command, &'static str) {
    let config = replace(&printed("HAProxy"), "bind :9081", &format!("bind {}", site.address));
    let mut command = site.command("haproxy", &config);
    command.args(["-db", "-f", "balancer.conf"]);
    (command, "nodes-ca.pem")
}

fn nginx(site: &Site) -> (Command, &'static str) {
    let mut config = printed("nginx");
    if site.is_secured {
        // The page shows only the server block, which comes last.
        config.truncate(config.find("    server {").unwrap());
        config += &(printed("Secured clusters") + "}\n");
        run(&["certs", "dev", site.directory.join("proxy").to_str().unwrap()]).ok();
        for (from, to) in [("proxy/localhost.pem", "proxy.pem"), ("proxy/localhost.key", "proxy.key")] {
            fs::copy(site.directory.join(from), site.directory.join(to)).unwrap();
        }
    }
    let config = replace(&config, "listen 9081", &format!("listen {}", site.address));
    // By default, nginx writes to system directories.
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path {name};"));
    let config = replace(&config, "http {", &format!("http {{ access_log off; {}", paths.concat()));
    let mut command = site.command("nginx", &config);
    command.args(["-e", "stderr", "-g", "daemon off; master_process off; pid nginx.pid;", "-c", "balancer.conf", "-p"]);
    command.arg(site.directory);
    (command, "proxy/nodes-ca.pem")
}

impl Site<'_> {
    /// Writes `config` with the nodes' addresses to `balancer.conf`, and returns a command that runs in that directory.
    fn command(&self, program: &str, config: &str) -> Command {
        let with_node = |config: String, (id, node): (u64, &String)| replace(&config, &format!("node{id}:9081"), node);
        let config = (1..).zip(self.nodes).fold(config.to_owned(), with_node);
        fs::write(self.directory.join("balancer.conf"), config).unwrap();
        let mut command = Command::new(program);
        command.current_dir(self.directory).env("PATH", format!("{}:/usr/sbin", std::env::var("PATH").unwrap()));
        command
    }
}

/// The first configuration below a heading of the page.
fn printed(heading: &str) -> String {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/proxies.md")).unwrap();
    let section = page.split_once(&format!("\n## {heading}\n")).unwrap().1;
    section.split_once("```text\n").unwrap().1.split_once("```").unwrap().0.to_owned()
}

#[track_caller]
fn replace(config: &str, from: &str, to: &str) -> String {
    assert_eq!(config.matches(from).count(), 1, "{from:?} in\n{config}");
    config.replace(from, to)
}

/// Returns an address that leads to `target`. Once `nodes` is set, connections from other processes get no response.
fn firewall(target: String, nodes: Arc<OnceLock<Vec<u32>>>) -> String {
    listen(move |mut from| {
        let peer = from.peer_addr()?;
        if nodes.get().is_some_and(|pids| socket_owner(peer, pids.iter().copied()).is_none()) {
            return io::copy(&mut from, &mut io::sink()).map(drop);
        }
        relay(from, TcpStream::connect(&target)?)
    })
}
