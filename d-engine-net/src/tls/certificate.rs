//! The fields of an X.509 certificate that checks and messages need.

use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{DateTime, Decode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::name::Name;

use super::signed::{PublicKey, Signed, content, fields, name_text, seconds};

/// A parsed certificate. Parsing verifies nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Certificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) signed: Signed,
    /// 1, 2 or 3.
    pub(super) version: u8,
    pub(super) serial: Vec<u8>,
    /// Distinguished names, in DER.
    pub(super) subject: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    /// Seconds since the Unix epoch.
    pub(super) not_before: u64,
    pub(super) not_after: u64,
    pub(super) key: PublicKey,
    pub(super) extensions: Vec<Extension>,
}

impl Certificate {
    /// Returns `None` if the bytes are not a certificate.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        const VERSION: u8 = 0xa0;
        const EXTENSIONS: u8 = 0xa3;
        let signed = Signed::parse(der)?;
        let all = fields(&signed.data)?;
        let (version, rest) = match all.split_first()? {
            ([VERSION, .., number], rest) => (number.saturating_add(1), rest),
            _ => (1, &all[..]),
        };
        let [serial, _algorithm, issuer, validity, subject, key, optional @ ..] = rest else { return None };
        let [not_before, not_after] = fields(validity)?[..] else { return None };
        let extensions = optional.iter().find(|field| field.starts_with(&[EXTENSIONS]));
        let extensions = extensions.and_then(|field| fields(content(field)?)).unwrap_or_default();
        Some(Self {
            der: der.to_vec().into(),
            version,
            serial: content(serial)?.to_vec(),
            subject: subject.to_vec(),
            issuer: issuer.to_vec(),
            not_before: seconds(not_before).unwrap_or(0),
            not_after: seconds(not_after).unwrap_or(0),
            key: PublicKey::parse(key)?,
            extensions: extensions.into_iter().filter_map(|extension| Extension::from_der(extension).ok()).collect(),
            signed,
        })
    }

    /// The subject as text, such as `CN=node 1`.
    pub(super) fn name(&self) -> String {
        name_text(&self.subject)
    }

    pub(super) fn common_name(&self) -> Option<String> {
        let subject = Name::from_der(&self.subject).ok()?;
        let name = subject.0.iter().flat_map(|part| part.0.iter()).rfind(|attribute| attribute.oid == COMMON_NAME)?;
        String::from_utf8(name.value.value().to_vec()).ok()
    }

    /// The host names and IP addresses among the subject alternative names. Control characters are escaped.
    pub(super) fn hosts(&self) -> Vec<String> {
        self.extension().map(|SubjectAltName(names)| names.iter().filter_map(host).collect()).unwrap_or_default()
    }

    /// Whether it is marked as a CA certificate.
    pub(super) fn is_authority(&self) -> bool {
        self.extension::<BasicConstraints>().is_some_and(|constraints| constraints.ca)
    }

    pub(super) fn is_valid_at(&self, now: u64) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    /// Whether `issuer` signed it. If the algorithm is not supported, the names decide, so this must not grant trust.
    pub(super) fn is_issued_by(&self, issuer: &Self) -> bool {
        self.issuer == issuer.subject && self.signed.is_by(&issuer.key).unwrap_or(true)
    }

    fn extension<'a, T: AssociatedOid + Decode<'a>>(&'a self) -> Option<T> {
        let extension = self.extensions.iter().find(|extension| extension.extn_id == T::OID)?;
        T::from_der(extension.extn_value.as_bytes()).ok()
    }
}

fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.as_str().escape_debug().to_string()),
        GeneralName::IpAddress(address) => match *address.as_bytes() {
            [a, b, c, d] => Some(IpAddr::from([a, b, c, d]).to_string()),
            ref long => Some(IpAddr::from(<[u8; 16]>::try_from(long).ok()?).to_string()),
        },
        _ => None,
    }
}

/// Whether `pattern` names `host`. A leading `*.` stands for exactly one label.
pub(super) fn matches_host(pattern: &str, host: &str) -> bool {
    if let Ok(address) = pattern.trim_matches(['[', ']']).parse::<IpAddr>() {
        return host.parse() == Ok(address);
    }
    let (pattern, host) = (pattern.trim_end_matches('.'), host.trim_end_matches('.'));
    match pattern.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => pattern.eq_ignore_ascii_case(host),
    }
}

/// Formats seconds since the Unix epoch, such as 2027-01-31T12:00:00Z.
pub(super) fn date(seconds: u64) -> String {
    let date = DateTime::from_unix_duration(Duration::from_secs(seconds));
    date.map_or_else(|_| format!("{seconds} seconds after the Unix epoch"), |date| date.to_string())
}
