//! Checks that every port either requires TLS and authentication or listens on loopback, and that the user may run all checks.

use std::collections::{BTreeMap, BTreeSet};

use d_engine::NodeConfig;
use d_engine::state_machine::KEY_VALUE_MACHINE;
use d_engine_net::{Exposure, ListenerStatus};

use super::evidence::{Evidence, Examined, Untold};
use super::finding::{Finding, named};
use crate::common::exposure::{remedy, risk};
use crate::program;

const CHECK: &str = "access";

/// Judges the ports of a running cluster.
pub(super) fn judge(evidence: &Evidence) -> Vec<Finding> {
    let mut exposed: BTreeMap<_, (Vec<u64>, BTreeSet<String>)> = BTreeMap::new();
    let mut protected = Vec::new();
    for node in &evidence.nodes {
        let access_control = is_on(node).or_else(|| is_access_on(evidence)).unwrap_or(false);
        let ports = &node.report.listeners;
        for port in ports {
            let Some(exposure) = exposure(port, ports, access_control) else {
                protected.push((port.is_local() && !access_control, protection(port, access_control)));
                continue;
            };
            let (nodes, addresses) = exposed.entry((exposure, port.name.clone())).or_default();
            nodes.push(node.node);
            addresses.insert(port.address.clone());
        }
    }
    let finding = |((exposure, name), (nodes, addresses)): ((Exposure, String), (Vec<u64>, BTreeSet<String>))| {
        let place = format!("of {} at {}", named(&nodes), Vec::from_iter(addresses).join(", "));
        warning(&name, &place, exposure, "", !has_custom_machine(evidence)).of(nodes)
    };
    let mut findings: Vec<Finding> = exposed.into_iter().map(finding).collect();
    // A node that did not respond, or is waiting to start, may have an open port. The check `members` reports that node.
    let is_complete =
        evidence.view.nodes.iter().all(|node| node.report.as_ref().is_ok_and(|it| !it.listeners.is_empty()));
    if findings.is_empty() && !protected.is_empty() && is_complete {
        let found = match protected.iter().all(|(is_only_local, _)| *is_only_local) {
            true => "the nodes listen on loopback addresses only".to_owned(),
            false => Vec::from_iter(BTreeSet::from_iter(protected.into_iter().map(|(_, how)| how))).join("; "),
        };
        findings.push(Finding::ok(CHECK, found));
    }
    let forbidden = evidence.nodes.iter().filter(|node| matches!(node.told, Err(Untold::Forbidden)));
    findings.extend(forbidden.map(|node| missing_permission(node.node)));
    findings
}

fn missing_permission(node: u64) -> Finding {
    let found = format!("node {node} reports host diagnostics only to admins and users with the monitor permission");
    Finding::warning(CHECK, found)
        .of([node])
        .advice("pass such a user's token with --token-file or D_ENGINE_TOKEN:")
        .next("d-engine doctor --token-file FILE")
}

/// Judges the ports of a node that has not started yet. Only a running cluster knows whether access control is on.
pub(super) fn judge_config(config: &NodeConfig, evidence: &Evidence) -> Vec<Finding> {
    let ports = config.listeners();
    let builder = program::builder(config.clone());
    let is_built_in = !builder.has_state_machine() && !has_custom_machine(evidence);
    let access_control = if builder.has_authorizer() { Some(true) } else { is_access_on(evidence) };
    let finding = |port: &ListenerStatus| {
        let exposure = exposure(port, &ports, access_control.unwrap_or(false))?;
        let may_be_protected = is_built_in && access_control.is_none() && port.exposure(true).is_none();
        let condition = if may_be_protected { " unless access control is on" } else { "" };
        Some(warning(&port.name, &format!("at {}", port.address), exposure, condition, is_built_in))
    };
    ports.iter().filter_map(finding).collect()
}

/// Also counts a local port that lets local users bypass the certificates that another port requires.
fn exposure(port: &ListenerStatus, all: &[ListenerStatus], access_control: bool) -> Option<Exposure> {
    let is_unauthenticated = port.name == ListenerStatus::ETCD && !access_control && !port.client_certificates;
    let is_bypass = is_unauthenticated && all.iter().any(|other| other.client_certificates);
    port.exposure(access_control).or(is_bypass.then_some(Exposure::Open))
}

fn warning(name: &str, place: &str, exposure: Exposure, condition: &str, is_built_in: bool) -> Finding {
    let found = format!("anyone who can reach the {name} port {place} {}{condition}", risk(name, exposure));
    let finding = Finding::warning(CHECK, found)
        .expected("TLS, and access control or client certificates, on every port, unless the network is trusted")
        .advice(remedy(name, exposure, is_built_in));
    if is_built_in && (name, exposure) == (ListenerStatus::NODE, Exposure::Open) {
        finding.next("d-engine access on")
    } else {
        finding
    }
}

/// Describes a port that is not exposed.
fn protection(port: &ListenerStatus, access_control: bool) -> String {
    let how = match (port.client_certificates, access_control) {
        _ if port.is_for_monitoring() && !port.is_local() => "serves status and metrics to anyone",
        (true, true) => "requires a client certificate and a user",
        (true, false) => "requires a client certificate",
        (false, true) if port.tls_required => "requires TLS and a token",
        (false, true) if !port.is_for_monitoring() => "listens on loopback only and requires a token",
        (false, _) => "listens on loopback only",
    };
    format!("the {} port {how}", port.name)
}

/// Whether a node names a state machine without users, which would refuse `access on`.
fn has_custom_machine(evidence: &Evidence) -> bool {
    evidence.nodes.iter().any(|node| !["", KEY_VALUE_MACHINE].contains(&node.report.names.state_machine.as_str()))
}

/// Whether access control is on, according to any node; `None` if no node has said.
fn is_access_on(evidence: &Evidence) -> Option<bool> {
    evidence.nodes.iter().filter_map(is_on).max()
}

fn is_on(node: &Examined) -> Option<bool> {
    match &node.told {
        Ok(told) => Some(told.inspection.access_control),
        Err(untold) => (*untold == Untold::Forbidden).then_some(true),
    }
}
