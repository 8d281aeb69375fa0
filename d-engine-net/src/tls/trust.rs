//! Decides whether a presented chain belongs to a node, to a client, or to neither.
//!
//! webpki finds a path from the leaf to a trusted CA. Node CAs and client CAs can be part of one hierarchy, so the path
//! alone proves too little: the configured CA that is nearest to the leaf decides whose certificate it is. CAs are
//! compared by public key, so presenting a renewed or cross-signed certificate of a CA changes nothing.

use std::cell::RefCell;
use std::sync::Arc;

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath};

use super::authority::Authorities;
use super::certificate::{Certificate, matches_host};
use super::revocation::Revocations;
use super::{explain, provider, unsupported};

/// The rules for the certificate at the other end of a connection.
#[derive(Debug, Clone)]
pub(super) struct Trust {
    pub(super) authorities: Arc<Authorities>,
    pub(super) revocations: Arc<Revocations>,
    /// The CAs of the opposite role: client CAs if a node is expected, and node CAs if a client is.
    pub(super) excluded: Vec<Arc<Authorities>>,
    pub(super) expected: Expected,
}

/// Who must be at the other end.
#[derive(Debug, Clone)]
pub(super) enum Expected {
    /// Another node, with one of these names unless the list is empty.
    Node(Vec<String>),
    Client,
    /// The node that a client has dialled.
    Server,
}

/// Why a chain was refused.
pub(super) struct Refused {
    pub(super) why: String,
    /// Determines the alert that the other side receives.
    pub(super) error: CertificateError,
}

impl Trust {
    /// The rules of a client for the server that it dials.
    pub(super) fn of_server(authorities: Authorities, revocations: Revocations) -> Self {
        let (authorities, revocations) = (Arc::new(authorities), Arc::new(revocations));
        Self { authorities, revocations, excluded: Vec::new(), expected: Expected::Server }
    }

    /// Whether an accepted certificate can lose its validity while its connection is open: through a revocation list, or
    /// through the removal of a secret.
    pub(super) fn can_be_withdrawn(&self) -> bool {
        !self.revocations.is_empty() || self.authorities.is_from_secret
    }

    /// Verifies a chain, and returns the path from the leaf to the trusted CA. Messages begin with `whose`.
    pub(super) fn verify(
        &self,
        whose: &str,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        dialled: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<Vec<Certificate>, Refused> {
        let failed = |error: Error| explain::refused(whose, leaf, others, &error, &self.authorities, now.as_secs());
        let end_entity = EndEntityCert::try_from(leaf).map_err(failed)?;
        // The verdict on the last path that webpki proposed. After a refusal, it tries the remaining paths.
        let verdict = RefCell::new(None);
        let judge = |path: &VerifiedPath<'_>| {
            let path = self.certificates_of(path).ok_or(Error::BadDer)?;
            let judged = self.judge(whose, &path).map(|()| path);
            let result = if judged.is_ok() { Ok(()) } else { Err(Error::UnknownIssuer) };
            verdict.replace(Some(judged));
            result
        };
        // Every node is both a client and a server, so a certificate for only one of these uses is not a node's.
        let usages: &[KeyUsage] = match self.expected {
            Expected::Node(_) => &[KeyUsage::client_auth(), KeyUsage::server_auth()],
            Expected::Client => &[KeyUsage::client_auth()],
            Expected::Server => &[KeyUsage::server_auth()],
        };
        let (algorithms, anchors) = (provider().signature_verification_algorithms.all, &self.authorities.anchors.roots);
        let mut path = Vec::new();
        for usage in usages {
            let found = end_entity.verify_for_usage(algorithms, anchors, others, now, usage, None, Some(&judge));
            path = match (found.err(), verdict.take()) {
                (None, Some(Ok(path))) => path,
                (_, Some(Err(refused))) => return Err(refused),
                (error, _) => return Err(failed(error.unwrap_or(Error::UnknownIssuer))),
            };
        }
        if let Some(name) = dialled {
            end_entity.verify_is_valid_for_subject_name(name).map_err(failed)?;
        }
        Ok(path)
    }

    fn certificates_of(&self, path: &VerifiedPath<'_>) -> Option<Vec<Certificate>> {
        let Authorities { anchors, certificates, .. } = &*self.authorities;
        // By address, because a CA and its renewal are equal as anchors.
        let anchor = anchors.roots.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()))?;
        let presented =
            std::iter::once(path.end_entity().der()).chain(path.intermediate_certificates().map(|c| c.der()));
        presented.map(|der| Certificate::parse(&der)).chain([certificates.get(anchor).cloned()]).collect()
    }

    /// Applies the rules that webpki does not know to a path whose signatures and dates are valid.
    fn judge(&self, whose: &str, path: &[Certificate]) -> Result<(), Refused> {
        let leaf = &path[0];
        let refuse = |error, why: String| Err(Refused { why: format!("{} {why}", explain::who(whose, leaf)), error });
        let wrong_role = |why| refuse(CertificateError::ApplicationVerificationFailure, why);
        if let Some(why) = unsupported::key(leaf) {
            return refuse(CertificateError::BadEncoding, why);
        }
        if let Some(revoked) = self.revocations.revoked(path) {
            let why = explain::revoked(whose, leaf, revoked, &self.revocations.path);
            return Err(Refused { why, error: CertificateError::Revoked });
        }
        let nearer = path.iter().take_while(|certificate| !self.authorities.has_key(&certificate.key));
        let mut excluded = nearer.filter_map(|ca| Some((ca, self.excluded.iter().find(|file| file.has_key(&ca.key))?)));
        if let Some((ca, file)) = excluded.next() {
            let (ca, file) = (ca.name(), file.path.display());
            return wrong_role(match self.expected {
                Expected::Node(_) => format!(
                    "is a client certificate, because its chain includes the client CA {ca} in {file}; issue node \
                     certificates from another certificate authority, or add their issuer to tls.ca and list the \
                     nodes in tls.node_names"
                ),
                Expected::Client | Expected::Server => format!(
                    "is a node certificate, because its chain includes the node CA {ca} in {file}; issue client \
                     certificates from another certificate authority, or list the nodes in tls.node_names"
                ),
            });
        }
        let Expected::Node(names) = &self.expected else { return Ok(()) };
        let hosts = leaf.hosts();
        if hosts.is_empty() {
            return wrong_role(format!(
                "lists no hosts, so it is not a node certificate; issue one with the node's host names and IP \
                 addresses as subject alternative names: {}",
                unsupported::issue(false)
            ));
        }
        // A wildcard in the certificate is not expanded: a client's `*.example.com` must not pass for a listed node.
        if !names.is_empty() && !names.iter().any(|name| hosts.iter().any(|host| matches_host(name, host))) {
            return wrong_role(format!(
                "is not a node certificate, because none of its names ({}) is in tls.node_names ({}); if it belongs \
                 to a node, add one of its names to tls.node_names on every node",
                hosts.join(", "),
                names.join(", ")
            ));
        }
        Ok(())
    }
}
