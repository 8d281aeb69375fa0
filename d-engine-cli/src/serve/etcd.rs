//! The etcd port of `serve`.

use std::net::SocketAddr;

use d_engine::{Explained, Node, NodeConfig, Origin};
use d_engine_etcd::{EtcdPort, EtcdServer, REQUEST_BYTES, ServeError};

use super::log::{info, warn};
use super::warnings::is_access_on;
use crate::common::failure::Failure;
use crate::common::input::quoted;

/// Lets values be as large as etcd's, unless their limit is set.
pub(super) fn adjust_defaults(config: &mut NodeConfig, settings: &[Explained]) {
    let is_default = |setting: &Explained| setting.key == "limits.max_value_bytes" && setting.origin == Origin::Default;
    if config.etcd.listen.is_some() && settings.iter().any(is_default) {
        config.limits.max_value_bytes = REQUEST_BYTES;
    }
}

/// Called before the node starts, so that a mistake leaves its directory alone.
pub(super) async fn bind(config: &NodeConfig) -> Result<Option<EtcdPort>, Failure> {
    let etcds = config.node.data_dir.join("member/snap/db");
    match config.etcd.listen {
        // Its clients would find an empty store, and take their data for deleted.
        Some(_) if etcds.exists() => {
            let why = format!(
                "{} is an etcd data directory; start d-engine with an empty data directory, then import the keys",
                config.node.data_dir.display()
            );
            Err(Failure::usage(why)
                .next(format!("d-engine import etcd --snapshot {}", quoted(&etcds.to_string_lossy()))))
        }
        Some(_) => EtcdPort::bind(&config.etcd).await.map(Some).map_err(failure),
        None => Ok(None),
    }
}

pub(super) fn serve(port: Option<EtcdPort>, node: &Node) -> Result<Option<EtcdServer>, Failure> {
    let server = port.map(|port| port.serve(node)).transpose().map_err(failure)?;
    Ok(server.inspect(|server| info(format_args!("node {} serves the etcd v3 API on {}", node.id(), server.address()))))
}

/// Warns if strangers can use the port; never returns.
pub(super) async fn warn_if_open(node: &Node) {
    let etcd = &node.config().etcd;
    let address = etcd.listen.as_ref().and_then(|listen| listen.parse::<SocketAddr>().ok());
    if let Some(address) = address.filter(|address| !address.ip().is_loopback()) {
        let reachable = format!("WARNING: the etcd port {address} is reachable from the network");
        if etcd.cert_file.is_none() {
            warn(format_args!("{reachable} and is not encrypted. Set --etcd-cert-file and --etcd-key-file."));
        }
        if etcd.trusted_ca_file.is_none() && !is_access_on(node).await {
            warn(format_args!(
                "{reachable}, and anyone can read and modify all data through it. Set --etcd-trusted-ca-file, or run: \
                 etcdctl auth enable"
            ));
        }
    }
    std::future::pending().await
}

pub(super) async fn stop(server: Option<EtcdServer>) {
    if let Some(server) = server {
        server.shutdown().await;
    }
}

fn failure(error: ServeError) -> Failure {
    let next = match error {
        ServeError::Listen { .. } => "d-engine serve --etcd-listen 127.0.0.1:PORT …",
        ServeError::Tls(_) => super::NEW_CERTIFICATES,
        _ => "d-engine serve --help",
    };
    Failure::new(error).next(next)
}
