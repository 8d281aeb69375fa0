//! Runs the binary, sends HTTP requests, and compares lists.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// The deadline for anything that a test waits for.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);

pub(crate) type Lines = BTreeSet<String>;

/// The released lines that are missing today.
pub(crate) fn missing<'a>(released: &'a str, today: &Lines) -> Vec<&'a str> {
    released.lines().filter(|line| !today.contains(*line)).collect()
}

/// Fails if a released line is missing today. `--nocapture` shows today's list, from which the next release can start.
pub(crate) fn assert_still_there(list: &str, released: &str, today: &Lines) {
    println!("{}", today.iter().fold(String::new(), |text, line| format!("{text}\n{list}: {line}")));
    let gone = missing(released, today);
    assert!(gone.is_empty(), "listed in {list}, but removed or changed:\n{}", gone.join("\n"));
}

/// Polls until `done` returns true or the deadline passes, and returns the last result.
pub(crate) fn eventually(mut done: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + WITHIN;
    while !done() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}

/// Adds the path of every field, with `[]` for the items of an array.
pub(crate) fn fields(prefix: &str, value: &Value, found: &mut Lines) {
    match value {
        Value::Object(object) => {
            for (name, value) in object {
                let dot = if prefix.ends_with(' ') { "" } else { "." };
                let path = format!("{prefix}{dot}{name}");
                fields(&path, value, found);
                found.insert(path);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| fields(&format!("{prefix}[]"), item, found)),
        _ => {}
    }
}

/// The binary with space-separated arguments, to be run in `dir` without any setting from the caller's environment.
pub(crate) fn d_engine(dir: &Path, arguments: &str) -> Command {
    // Cargo puts the binary two directories above the tests.
    let program = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join("d-engine");
    assert!(program.exists(), "{} does not exist; run `cargo build -p d-engine-cli` first", program.display());
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace()).current_dir(dir).stdin(Stdio::null());
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

/// The standard output of a command that must succeed.
pub(crate) fn stdout(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{command:?} failed ({status}): {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

pub(crate) fn free_addresses<const N: usize>() -> [String; N] {
    let ports = d_engine_harness::processes::free_ports(N).unwrap();
    std::array::from_fn(|place| format!("127.0.0.1:{}", ports[place]))
}

/// Creates certificates in `dir`, and returns the flags with which a node accepts connections with and without TLS.
pub(crate) fn optional_tls(dir: &Path) -> &'static str {
    stdout(&mut d_engine(dir, "certs dev certs"));
    "--tls-mode optional --tls-cert certs/localhost.pem --tls-key certs/localhost.key --tls-ca certs/nodes-ca.pem"
}

/// A node process that is killed when dropped.
pub(crate) struct Server {
    child: Child,
    pub(crate) address: String,
}

impl Server {
    pub(crate) fn start(dir: &Path, id: u64, address: &str, flags: &str) -> Self {
        let arguments = format!("serve --exit-with-parent --data n{id} --id {id} --listen {address} {flags}");
        let child = d_engine(dir, &arguments).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        Self { child, address: address.to_owned() }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until `/readyz` succeeds on a node's port or on an etcd port.
pub(crate) fn wait_ready(address: &str) {
    let is_ready = || matches!(request(address, "GET", "/readyz", ""), Ok((200, _)));
    assert!(eventually(is_ready), "{address} did not become ready");
}

/// Returns the status and the body of the response. HTTP/1.0 rules out chunked encoding.
pub(crate) fn request(address: &str, method: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(WITHIN))?;
    let request =
        format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes())?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    let parsed = response
        .split_once("\r\n\r\n")
        .and_then(|(head, body)| Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned())));
    parsed.ok_or_else(|| io::Error::other(format!("invalid HTTP response: {response}")))
}
