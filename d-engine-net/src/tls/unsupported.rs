//! Certificates that OpenSSL or Go may accept but rustls does not, each with its cause and the command that fixes it.
//!
//! Every function returns the rest of a sentence whose subject is the certificate. The commands contain placeholders
//! instead of text from the certificate, which may come from a stranger. docs/security.md lists the same cases.

use webpki::{EndEntityCert, Error};
use x509_cert::der::Encode as _;

use super::certificate::Certificate;
use super::signed::oid_name;

pub(super) const NEW_KEY: &str = "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out new.key";
pub(super) const KEY_TYPES: &str = "ECDSA (P-256 or P-384), Ed25519, or RSA with 2048 to 4096 bits";

/// Why a node or client certificate is not supported.
pub(super) fn leaf(certificate: &Certificate) -> Option<String> {
    key(certificate).or_else(|| match certificate.is_authority() {
        true => Some(format!(
            "is a CA certificate (CA:TRUE) and cannot be used as a node or client certificate; issue a non-CA \
             certificate with: {}",
            issue(false)
        )),
        false => format(certificate, false),
    })
}

/// Why an intermediate certificate is not supported. A root may have any version and signature.
pub(super) fn intermediate(certificate: &Certificate) -> Option<String> {
    if certificate.is_issued_by(certificate) { None } else { format(certificate, true) }
}

pub(super) fn key(certificate: &Certificate) -> Option<String> {
    certificate.key.unsupported().map(|key| {
        format!(
            "has {key}, which is not supported; use {KEY_TYPES}. Issue a new certificate for a key generated with: \
             {NEW_KEY}"
        )
    })
}

pub(super) fn version(certificate: &Certificate, is_authority: bool) -> Option<String> {
    (certificate.version != 3).then(|| {
        format!(
            "is an X.509 version {} certificate, and only version 3 is supported; reissue it with: {}",
            certificate.version,
            issue(is_authority)
        )
    })
}

fn format(certificate: &Certificate, is_authority: bool) -> Option<String> {
    version(certificate, is_authority).or_else(|| {
        let why = match (certificate.signed.unsupported(), EndEntityCert::try_from(&certificate.der).err()) {
            (Some(algorithm), _) => format!("is signed with {algorithm}, which is not supported"),
            (None, Some(Error::UnsupportedCriticalExtension)) => {
                format!("has a critical extension that is not supported (one of: {})", critical(certificate))
            }
            _ => return None,
        };
        Some(format!("{why}; reissue it with: {}", issue(is_authority)))
    })
}

fn critical(certificate: &Certificate) -> String {
    let critical = certificate.extensions.iter().filter(|extension| extension.critical);
    let names: Vec<_> = critical.filter_map(|extension| oid_name(&extension.extn_id.to_der().ok()?)).collect();
    names.join(", ")
}

/// Whether `name` is a wildcard that matches no host, such as `*.svc` or `node*.example.com`.
pub(super) fn is_bad_wildcard(name: &str) -> bool {
    let is_good = |domain: &str| domain.trim_end_matches('.').contains('.') && !domain.contains('*');
    name.contains('*') && !name.strip_prefix("*.").is_some_and(is_good)
}

/// Finds an unsupported wildcard that was probably meant to match `host`.
pub(super) fn wildcard_for<'a>(names: &'a [String], host: &str) -> Option<&'a String> {
    let domain = |name: &str| name.split_once('.').map(|(_, domain)| domain.to_ascii_lowercase());
    names.iter().find(|name| is_bad_wildcard(name) && domain(name) == domain(host))
}

pub(super) fn wildcard(name: &str) -> String {
    format!(
        "lists the wildcard {name}, which matches no host, because a wildcard must be a whole label followed by at \
         least two more labels, as in *.example.com. Use longer host names, or list each host: {}",
        issue(false)
    )
}

/// The OpenSSL 3 command that issues a supported certificate for an existing key.
pub(super) fn issue(is_authority: bool) -> String {
    let extension = if is_authority { "basicConstraints=critical,CA:TRUE" } else { "subjectAltName=DNS:HOST" };
    format!(
        "openssl req -x509 -config /dev/null -key KEY -subj /CN=NAME -addext {extension} -CA CA.pem -CAkey CA.key \
         -sha256 -days 365 -out new.pem"
    )
}
