//! Who gets in: certificates, and whether a cluster is open to everybody.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use d_engine_net::{InspectedSettings, NodeView};

use super::evidence::Evidence;
use super::finding::{Finding, named};
use super::text::duration;

const CERTIFICATES: &str = "certificates";
const DAY_S: u64 = 24 * 60 * 60;
/// A certificate that expires within this time is a warning.
const SOON_S: u64 = 30 * DAY_S;
/// Within this time it is a problem: not everybody looks every day.
const VERY_SOON_S: u64 = 7 * DAY_S;

/// Whether a node was reached, and the connection refused for want of the right certificate.
pub(super) fn is_about_certificates(why: &str) -> bool {
    why.contains("certificate")
}

/// A node whose certificate is refused here, or that refuses this side's.
pub(super) fn refused(node: &NodeView, name: &str, why: &str) -> Finding {
    Finding::problem(CERTIFICATES, format!("cannot connect to {name}: {why}"))
        .of(node.node)
        .expected("unexpired certificates that cover the host names in use and are signed by a trusted CA")
        .advice(
            "replace the certificate files; a node reloads them within seconds, without a restart. To show the node's \
             current certificate:",
        )
        .next(shown(&node.address))
}

/// Prints the certificate of the node at an address.
fn shown(address: &str) -> String {
    format!(
        "openssl s_client -connect {address} </dev/null 2>/dev/null | openssl x509 -noout -issuer -dates -ext subjectAltName"
    )
}

pub(super) fn certificates(evidence: &Evidence) -> Vec<Finding> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    certificates_at(now, evidence)
}

fn certificates_at(now: u64, evidence: &Evidence) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut first_end = None;
    for node in &evidence.nodes {
        let Some(ends) = node.report.certificate_expires_at else { continue };
        first_end = Some(first_end.unwrap_or(ends).min(ends));
        let left = ends.saturating_sub(now);
        let own = format!(
            "its certificate expires in {}; replace the certificate files before then. The node reloads them automatically",
            duration(left)
        );
        // What the node says names the file, and what to do.
        let mut notices =
            node.told.as_ref().map(|told| told.inspection.certificate_notices.clone()).unwrap_or_default();
        if notices.is_empty() && left < SOON_S {
            notices.push(own);
        }
        findings.extend(notices.into_iter().map(|notice| {
            Finding::problem_if(left < VERY_SOON_S, CERTIFICATES, format!("node {}: {notice}", node.node))
                .of([node.node])
                .expected("a certificate that is valid for at least 30 more days and covers the node's advertised name")
        }));
    }
    let is_refused = |node: &NodeView| node.report.as_ref().is_err_and(|why| is_about_certificates(why));
    if let (true, Some(ends)) = (findings.is_empty() && !evidence.view.nodes.iter().any(is_refused), first_end) {
        let found =
            format!("all certificates are valid; the earliest expiry is in {}", duration(ends.saturating_sub(now)));
        findings.push(Finding::ok(CERTIFICATES, found));
    }
    findings
}

const ACCESS: &str = "access";

/// A cluster that lets in everybody who reaches it.
pub(super) fn access(evidence: &Evidence) -> Vec<Finding> {
    let settings = || evidence.told().map(|(node, told)| (node.node, &told.inspection));
    let open = settings().filter(|(_, told)| !told.access_control && is_open(&told.settings));
    let (nodes, listens): (Vec<u64>, Vec<&str>) = open.map(|(node, told)| (node, &*told.settings.listen)).unzip();
    if !nodes.is_empty() {
        let found =
            format!("anyone who can reach {} at {} can read and modify all data", named(&nodes), listens.join(", "));
        return vec![
            Finding::warning(ACCESS, found)
                .of(nodes)
                .expected("access control or TLS client certificates, unless the network is trusted")
                .advice("turn on access control, which prints the admin token, then create a token for each user:")
                .next("d-engine access on"),
        ];
    }
    let how = match settings().next() {
        None => return Vec::new(),
        Some((_, told)) if told.access_control => "clients must present a token",
        Some((_, told)) if told.settings.tls_required && told.settings.client_certificates => {
            "clients must present a certificate"
        }
        Some(_) => "the nodes listen on loopback addresses only",
    };
    vec![Finding::ok(ACCESS, how)]
}

/// Whether other machines reach it, and clients need no certificate.
fn is_open(settings: &InspectedSettings) -> bool {
    let is_reached = settings.listen.parse::<SocketAddr>().is_ok_and(|address| !address.ip().is_loopback());
    is_reached && !(settings.tls_required && settings.client_certificates)
}
