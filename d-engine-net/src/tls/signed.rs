//! The DER structure that certificates and revocation lists share: signed data, and the public key that verifies it.
//!
//! Fields are split here and decoded one at a time, because x509-cert rejects a whole certificate for details that
//! other TLS libraries tolerate, such as a long serial number, and cannot decode version 1 revocation lists.

use rustls::pki_types::{PrivateKeyDer, SignatureVerificationAlgorithm};
use x509_cert::der::asn1::{AnyRef, ObjectIdentifier};
use x509_cert::der::oid::db::DB;
use x509_cert::der::oid::db::rfc5912::{ID_EC_PUBLIC_KEY, RSA_ENCRYPTION};
use x509_cert::der::{Decode as _, Encode as _, Reader as _, SliceReader};
use x509_cert::name::Name;
use x509_cert::time::Time;

use super::provider;

pub(super) const INTEGER: u8 = 0x02;
pub(super) const SEQUENCE: u8 = 0x30;

/// Data and its signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Signed {
    /// A DER sequence.
    pub(super) data: Vec<u8>,
    /// The content of the algorithm identifier.
    algorithm: Vec<u8>,
    signature: Vec<u8>,
}

impl Signed {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let [data, algorithm, signature] = fields(der)?[..] else { return None };
        Some(Self { data: data.to_vec(), algorithm: content(algorithm)?.to_vec(), signature: bits(signature)? })
    }

    /// Whether `key` made the signature, or `None` if the key or the algorithm is not supported.
    pub(super) fn is_by(&self, key: &PublicKey) -> Option<bool> {
        let algorithm =
            self.algorithms().find(|algorithm| algorithm.public_key_alg_id().as_ref() == key.algorithm.as_slice());
        if key.unsupported().is_some() || self.unsupported().is_some() {
            return None;
        }
        Some(
            algorithm
                .is_some_and(|algorithm| algorithm.verify_signature(&key.bits, &self.data, &self.signature).is_ok()),
        )
    }

    /// The name of the signature algorithm, if it is not supported.
    pub(super) fn unsupported(&self) -> Option<String> {
        self.algorithms().next().is_none().then(|| match algorithm_name(&self.algorithm) {
            name if name == "id-RSASSA-PSS" => "RSA-PSS using an unusual hash or salt length".to_owned(),
            name => name,
        })
    }

    fn algorithms(&self) -> impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm> {
        supported().filter(|algorithm| algorithm.signature_alg_id().as_ref() == self.algorithm.as_slice())
    }
}

/// The public key in a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PublicKey {
    /// The content of the algorithm identifier.
    algorithm: Vec<u8>,
    bits: Vec<u8>,
}

impl PublicKey {
    /// Parses a `SubjectPublicKeyInfo`.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let [algorithm, key] = fields(der)?[..] else { return None };
        Some(Self { algorithm: content(algorithm)?.to_vec(), bits: bits(key)? })
    }

    /// Encodes an ECDSA private key again, as SEC1 with this public key, and without curve parameters.
    ///
    /// ring rejects a key without its public part, as Java writes it, or with explicit parameters, as LibreSSL does. It
    /// verifies that the two parts belong together.
    pub(super) fn complete(&self, key: &PrivateKeyDer<'_>) -> Option<PrivateKeyDer<'static>> {
        const BIT_STRING: u8 = 0x03;
        const PUBLIC_KEY: u8 = 0xa1;
        let sec1 = match key {
            PrivateKeyDer::Sec1(key) => key.secret_sec1_der(),
            PrivateKeyDer::Pkcs8(key) => content(fields(key.secret_pkcs8_der())?.get(2)?)?,
            _ => return None,
        };
        let encode = |tag: u8, content: &[u8]| AnyRef::new(tag.try_into().ok()?, content).ok()?.to_der().ok();
        let [version, secret, ..] = fields(sec1)?[..] else { return None };
        let public = encode(PUBLIC_KEY, &encode(BIT_STRING, &[&[0], &self.bits[..]].concat())?)?;
        Some(PrivateKeyDer::Sec1(encode(SEQUENCE, &[version, secret, &public].concat())?.into()))
    }

    /// Describes the key, if it is not supported.
    pub(super) fn unsupported(&self) -> Option<String> {
        const UNCOMPRESSED: u8 = 4;
        let is_known = supported().any(|algorithm| algorithm.public_key_alg_id().as_ref() == self.algorithm.as_slice());
        let parts = elements(&self.algorithm)?;
        match ObjectIdentifier::from_der(parts.first()?) {
            Ok(RSA_ENCRYPTION) if is_known => {
                let modulus = content(fields(&self.bits)?.first()?)?;
                let len = modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
                (!(2048..=8192).contains(&len)).then(|| format!("a {len}-bit RSA key"))
            }
            Ok(ID_EC_PUBLIC_KEY) if is_known => {
                (self.bits.first() != Some(&UNCOMPRESSED)).then(|| "an ECDSA key in compressed form".to_owned())
            }
            Ok(ID_EC_PUBLIC_KEY) => Some(match parts.get(1).copied().and_then(oid_name) {
                Some(curve) => format!("an ECDSA key on the curve {curve}"),
                None => "an ECDSA key with explicit curve parameters".to_owned(),
            }),
            _ => (!is_known).then(|| format!("a key of type {}", algorithm_name(&self.algorithm))),
        }
    }
}

fn supported() -> impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm> {
    provider().signature_verification_algorithms.all.iter().copied()
}

fn algorithm_name(identifier: &[u8]) -> String {
    elements(identifier).and_then(|parts| oid_name(parts.first()?)).unwrap_or_else(|| "unknown".to_owned())
}

/// The name of an object identifier, or its numbers.
pub(super) fn oid_name(element: &[u8]) -> Option<String> {
    let oid = ObjectIdentifier::from_der(element).ok()?;
    let numbers = oid.to_string();
    let name = match numbers.as_str() {
        "1.2.840.10045.4.1" => "ecdsa-with-SHA1",
        "1.3.132.0.10" => "secp256k1",
        numbers => DB.by_oid(&oid).unwrap_or(numbers),
    };
    Some(name.to_owned())
}

/// A distinguished name as text, such as `CN=node 1`. Control characters are escaped.
pub(super) fn name_text(element: &[u8]) -> String {
    Name::from_der(element).map_or_else(|_| "an unreadable name".to_owned(), |name| name.to_string())
}

/// A time in seconds since the Unix epoch; `None` for earlier times and for other elements.
pub(super) fn seconds(element: &[u8]) -> Option<u64> {
    Time::from_der(element).ok().map(|time| time.to_unix_duration().as_secs())
}

/// Splits concatenated DER elements.
pub(super) fn elements(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(der).ok()?;
    std::iter::from_fn(|| (!reader.is_finished()).then(|| reader.tlv_bytes().ok())).collect()
}

/// Splits the elements of a DER file, and skips the whitespace that an editor or a script may have appended to each.
///
/// The file cannot be trimmed first, because the last bytes of a signature can look like whitespace.
pub(super) fn elements_of_file(mut rest: &[u8]) -> Option<Vec<&[u8]>> {
    let mut found = Vec::new();
    while !rest.is_empty() {
        let element = SliceReader::new(rest).ok()?.tlv_bytes().ok()?;
        found.push(element);
        rest = rest[element.len()..].trim_ascii_start();
    }
    Some(found)
}

/// The elements inside a constructed element.
pub(super) fn fields(element: &[u8]) -> Option<Vec<&[u8]>> {
    elements(content(element)?)
}

/// An element without its tag and length.
pub(super) fn content(element: &[u8]) -> Option<&[u8]> {
    AnyRef::from_der(element).ok().map(AnyRef::value)
}

/// The bytes of a bit string, which follow the number of unused bits.
fn bits(element: &[u8]) -> Option<Vec<u8>> {
    Some(content(element)?.get(1..)?.to_vec())
}
