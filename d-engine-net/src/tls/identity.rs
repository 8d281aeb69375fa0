//! The certificate and key with which this side proves who it is.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;

use super::certificate::{Details, chain, date};
use super::files::{self, PemFile};
use super::provider;

/// The certificates of a file, in every form that a node reads.
///
/// # Errors
/// Why the file cannot be used, and how to mend it.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    PemFile { path, content: &files::read(path)? }.certificates()
}

/// A certificate with its chain and key, in every form that a node reads.
///
/// # Errors
/// Why a file cannot be used, and how to mend it.
pub fn read_identity(cert: &Path, key: &Path) -> Result<Arc<CertifiedKey>, String> {
    read(&PemFile { path: cert, content: &files::read(cert)? }, &PemFile { path: key, content: &files::read(key)? })
}

/// Finds the key and the certificate that belong together, among all that the files hold, and the chain above it.
pub(super) fn read(certificates: &PemFile<'_>, keys: &PemFile<'_>) -> Result<Arc<CertifiedKey>, String> {
    let found = certificates.certificates()?;
    let mut unusable = None;
    for key in keys.keys()? {
        let key = match provider().key_provider.load_private_key(key) {
            Ok(key) => key,
            Err(error) => {
                unusable = Some(error);
                continue;
            }
        };
        let fits = |certificate: &&CertificateDer<'static>| {
            CertifiedKey::new(vec![(*certificate).clone()], Arc::clone(&key)).keys_match().is_ok()
        };
        if let Some(first) = found.iter().find(fits).cloned() {
            return Ok(Arc::new(CertifiedKey::new(chain(first, &found), key)));
        }
    }
    let keys = keys.path.display();
    if let Some(error) = unusable {
        return Err(format!("{keys} contains an unsupported key: {error}; use ECDSA (P-256, P-384), Ed25519 or RSA"));
    }
    let subject = found.first().and_then(Details::of).map(|details| details.subject).unwrap_or_default();
    Err(format!(
        "key mismatch: the key in {keys} does not fit the certificate in {} ({subject}); use the private key that \
         matches this certificate",
        certificates.path.display()
    ))
}

/// Seconds since 1970 at which the first certificate of the chain expires.
pub(super) fn expiry(identity: &CertifiedKey) -> u64 {
    identity.cert.iter().filter_map(Details::of).map(|details| details.not_after).min().unwrap_or(u64::MAX)
}

/// Refuses a certificate that nobody accepts at this time.
pub(super) fn check_time(path: &Path, identity: &CertifiedKey) -> Result<(), String> {
    let (path, now) = (path.display(), UnixTime::now().as_secs());
    for Details { subject, not_before, not_after, .. } in identity.cert.iter().filter_map(Details::of) {
        if now > not_after {
            return Err(format!(
                "{path} ({subject}) expired on {} (the current time is {}); renew it",
                date(not_after),
                date(now)
            ));
        }
        if now < not_before {
            let (begins, now) = (date(not_before), date(now));
            return Err(format!(
                "{path} ({subject}) is not valid before {begins} (the current time is {now}); check the system clock, \
                 or wait until the certificate becomes valid"
            ));
        }
    }
    Ok(())
}
