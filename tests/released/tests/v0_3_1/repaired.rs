//! A node process that reports every optional part of its status, except the backup.

use std::process::Command;

use tempfile::TempDir;

use crate::support::{Server, d_engine, free_addresses, optional_tls, stdout, wait_ready};

/// A single node with a certificate, a quota and an etcd port. It has been repaired and checked, and scrubs continuously.
pub(crate) struct Repaired {
    pub(crate) server: Server,
    pub(crate) etcd: String,
    pub(crate) etcd_metrics: String,
    /// The flags with which another node uses the same certificates.
    pub(crate) tls: &'static str,
    pub(crate) dir: TempDir,
}

impl Repaired {
    pub(crate) fn start() -> Self {
        let (dir, [address, etcd, etcd_metrics]) = (tempfile::tempdir().unwrap(), free_addresses());
        let first = Server::start(dir.path(), 1, &address, "");
        stdout(&mut d_engine(dir.path(), &format!("put k v --timeout 60 --endpoints {address}")));
        drop(first);
        std::fs::write(dir.path().join("n1/ENGINE"), "fil\0\n").unwrap();

        let tls = optional_tls(dir.path());
        let flags = format!(
            "{tls} --etcd-listen {etcd} --etcd-metrics-listen {etcd_metrics} --set repair.automatic=true \
             --set repair.scrub_interval_ms=1000 --set limits.max_data_bytes=1GiB"
        );
        let server = Server::start(dir.path(), 1, &address, &flags);
        [&address, &etcd, &etcd_metrics].into_iter().for_each(|address| wait_ready(address));
        let node = Self { server, etcd, etcd_metrics, tls, dir };
        stdout(&mut node.client("verify"));
        node
    }

    pub(crate) fn client(&self, arguments: &str) -> Command {
        d_engine(self.dir.path(), &format!("{arguments} --timeout 60 --endpoints {}", self.server.address))
    }
}
