//! Starts node processes, and sends HTTP requests to them.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use d_engine_data::binary::{d_engine, stdout};
use d_engine_data::{WITHIN, eventually};
use tempfile::TempDir;

/// The flags with which a node accepts connections with and without TLS, after `certs dev certs`.
pub(crate) const OPTIONAL_TLS: &str =
    "--tls-mode optional --tls-cert certs/localhost.pem --tls-key certs/localhost.key --tls-ca certs/nodes-ca.pem";

/// A node that reports every optional part of its status, except the backup and the application.
///
/// It has a certificate, a quota and every port. It has been repaired and checked, and scrubs continuously.
pub(crate) struct Equipped {
    pub(crate) server: Server,
    pub(crate) http: String,
    pub(crate) etcd: String,
    pub(crate) etcd_metrics: String,
    pub(crate) dir: TempDir,
}

impl Equipped {
    pub(crate) fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [address, http, etcd, etcd_metrics] = free_addresses();
        let first = Server::start(dir.path(), 1, &address, "");
        stdout(&mut client(dir.path(), &address, "put k v"));
        drop(first);
        std::fs::write(dir.path().join("n1/ENGINE"), "fil\0\n").unwrap();

        stdout(&mut d_engine(dir.path(), "certs dev certs"));
        let flags = format!(
            "{OPTIONAL_TLS} --set http.listen={http} --etcd-listen {etcd} --etcd-metrics-listen {etcd_metrics} \
             --set repair.automatic=true --set repair.scrub_interval_ms=1000 --set limits.max_data_bytes=1GiB"
        );
        let server = Server::start(dir.path(), 1, &address, &flags);
        [&address, &http, &etcd, &etcd_metrics].into_iter().for_each(|address| wait_ready(address));
        stdout(&mut client(dir.path(), &address, "verify"));
        Self { server, http, etcd, etcd_metrics, dir }
    }

    /// The address of a port, by its name in the lists.
    pub(crate) fn port(&self, name: &str) -> &str {
        match name {
            "node" => &self.server.address,
            "http" => &self.http,
            "etcd" => &self.etcd,
            "etcd-metrics" => &self.etcd_metrics,
            _ => panic!("unknown port: {name}"),
        }
    }
}

/// Starts a node in `dir` that uploads its backup to `dir/uploaded`. The binary must have the feature `backup`.
pub(crate) fn uploading(dir: &Path) -> Server {
    let [address] = free_addresses();
    let flags = format!("--set backup.url=file://{}/uploaded --set backup.interval_s=1", dir.display());
    let server = Server::start(dir, 1, &address, &flags);
    wait_ready(&address);
    server
}

/// A command for the node at `address`.
pub(crate) fn client(dir: &Path, address: &str, arguments: &str) -> Command {
    d_engine(dir, &format!("{arguments} --timeout 60 --endpoints {address}"))
}

pub(crate) fn free_addresses<const N: usize>() -> [String; N] {
    let ports = d_engine_harness::processes::free_ports(N).unwrap();
    std::array::from_fn(|place| format!("127.0.0.1:{}", ports[place]))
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
