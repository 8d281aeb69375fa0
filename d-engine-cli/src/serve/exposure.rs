//! Warnings about ports that other machines can reach without TLS or without authentication.

use std::time::Duration;

use d_engine::{Node, NodeConfig};
use d_engine_net::{ClientError, Exposure, ListenerStatus, Reason};

use super::log::warn;
use crate::common::exposure::{remedy, risk};
use crate::program;

/// How often a node without a leader asks whether access control is on.
const POLL: Duration = Duration::from_secs(1);

/// Warns about the ports that access control cannot protect.
pub(super) fn warn_if_unencrypted(config: &NodeConfig) {
    for port in config.listeners().iter().filter(|port| port.exposure(true).is_some()) {
        warn_about(port, Exposure::Unencrypted, "", true);
    }
}

/// Warns about the ports that only access control can protect, for `--check`, which cannot know whether it is on.
pub(super) fn warn_if_maybe_open(config: &NodeConfig) {
    let builder = program::builder(config.clone());
    let is_built_in = !builder.has_state_machine();
    let condition = if is_built_in { " unless access control is on" } else { "" };
    if !builder.has_authorizer() {
        open(config).iter().for_each(|port| warn_about(port, Exposure::Open, condition, is_built_in));
    }
}

/// Warns about the same ports if access control is off. Never completes.
pub(super) async fn warn_if_open(node: &Node) {
    let ports = open(node.config());
    if !ports.is_empty() && !is_access_on(node).await {
        let is_built_in = node.service().check_key_value().is_ok();
        ports.iter().for_each(|port| warn_about(port, Exposure::Open, ", because access control is off", is_built_in));
    }
    std::future::pending().await
}

fn open(config: &NodeConfig) -> Vec<ListenerStatus> {
    config.listeners().into_iter().filter(|port| port.exposure(false) == Some(Exposure::Open)).collect()
}

fn warn_about(port: &ListenerStatus, exposure: Exposure, condition: &str, is_built_in: bool) {
    let ListenerStatus { name, address, .. } = port;
    let (risk, remedy) = (risk(name, exposure), remedy(name, exposure, is_built_in));
    warn(format_args!(
        "WARNING: the {name} port {address} is reachable from the network, and anyone who can reach it \
         {risk}{condition}. Unless the network is trusted, {remedy}"
    ));
}

/// Retries until there is a leader, because a node that was down may not know that access control was turned on.
async fn is_access_on(node: &Node) -> bool {
    if node.service().authorizer().is_some() {
        return true;
    }
    loop {
        match node.access_list().await {
            Ok(list) => return list.is_on,
            // A custom state machine has no users.
            Err(ClientError::Rejected { why: Reason::Unsupported { .. } }) => return false,
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}
