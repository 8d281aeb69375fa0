//! Lets code that calls rustls directly read files in every format that a node accepts, with the same errors.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::authority::Authorities;
use super::files::Contents;
use super::identity::Identity;
use super::revocation::Revocations;
use super::{Trust, Verifier, now};

/// Reads the certificates in a file.
///
/// # Errors
/// Why the file cannot be used, and how to fix it.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = Contents::read([path])?.file(path).certificates()?;
    Ok(found.into_iter().map(|certificate| certificate.der).collect())
}

/// Reads the first private key in a file.
///
/// # Errors
/// Why the file cannot be used, and how to fix it.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    Ok(Contents::read([path])?.file(path).keys()?.swap_remove(0))
}

/// Reads a certificate with its chain and key.
///
/// # Errors
/// Why a file cannot be used, and how to fix it.
pub fn read_identity(cert: &Path, key: &Path) -> Result<Arc<CertifiedKey>, String> {
    let contents = Contents::read([cert, key])?;
    Ok(Identity::read(&contents.file(cert), &contents.file(key), &[], now())?.certified)
}

/// Returns a verifier that trusts the CAs in a file. It explains each refusal in a `rustls::Error::Other`.
///
/// # Errors
/// Why the file cannot be used, and how to fix it.
pub fn read_server_verifier(ca: &Path) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let trust = Trust::of_server(Authorities::read(&Contents::read([ca])?.file(ca))?, Revocations::default());
    Ok(Arc::new(Verifier { trust, whose: "the server's certificate".to_owned(), verdict: None }))
}
