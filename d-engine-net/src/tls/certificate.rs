//! What a certificate says about itself, in words, and the order of a chain.

use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{DateTime, Decode as _};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};

/// A certificate's content, as far as messages and checks need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Details {
    /// As in `CN=node 1`.
    pub(super) subject: String,
    pub(super) issuer: String,
    /// The hosts that it is for.
    pub(super) names: Vec<String>,
    /// Seconds since 1970.
    pub(super) not_before: u64,
    pub(super) not_after: u64,
    /// It may sign other certificates.
    pub(super) is_authority: bool,
    pub(super) public_key: Vec<u8>,
}

impl Details {
    /// `None`: the bytes are no certificate.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let content = Certificate::from_der(certificate).ok()?.tbs_certificate;
        let names = match content.get::<SubjectAltName>() {
            Ok(Some((_, SubjectAltName(names)))) => names.iter().filter_map(host).collect(),
            _ => Vec::new(),
        };
        let is_authority = matches!(content.get::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca);
        Some(Self {
            is_authority,
            subject: content.subject.to_string(),
            issuer: content.issuer.to_string(),
            names,
            not_before: content.validity.not_before.to_unix_duration().as_secs(),
            not_after: content.validity.not_after.to_unix_duration().as_secs(),
            public_key: content.subject_public_key_info.subject_public_key.raw_bytes().to_vec(),
        })
    }

    pub(super) fn is_self_signed(&self) -> bool {
        self.subject == self.issuer
    }
}

/// The common name of a certificate's subject.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let subject = Certificate::from_der(certificate).ok()?.tbs_certificate.subject;
    let name = subject.0.iter().flat_map(|part| part.0.iter()).rfind(|attribute| attribute.oid == COMMON_NAME)?;
    String::from_utf8(name.value.value().to_vec()).ok()
}

fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(address) => match *address.as_bytes() {
            [a, b, c, d] => Some(IpAddr::from([a, b, c, d]).to_string()),
            ref long => Some(IpAddr::from(<[u8; 16]>::try_from(long).ok()?).to_string()),
        },
        _ => None,
    }
}

/// A time as people read it, such as 2027-01-31T12:00:00Z.
pub(super) fn date(seconds: u64) -> String {
    let date = DateTime::from_unix_duration(Duration::from_secs(seconds));
    date.map_or_else(|_| format!("{seconds} seconds after the Unix epoch"), |date| date.to_string())
}

/// The chain from `first` to the authority, from certificates in any order. Others are left out, and so is the authority
/// itself, which the other side must have anyway.
pub(super) fn chain(
    first: CertificateDer<'static>,
    others: &[CertificateDer<'static>],
) -> Vec<CertificateDer<'static>> {
    let others: Vec<_> = others.iter().filter_map(|other| Some((Details::of(other)?, other))).collect();
    let mut issuer = Details::of(&first).map(|details| details.issuer);
    let mut chain = vec![first];
    while let Some(wanted) = issuer.take()
        && let Some((details, next)) = others.iter().find(|(details, _)| details.subject == wanted)
        && !details.is_self_signed()
        && !chain.contains(next)
    {
        issuer = Some(details.issuer.clone());
        chain.push((*next).clone());
    }
    chain
}
