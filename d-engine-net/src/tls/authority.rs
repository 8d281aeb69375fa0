//! The CAs in one file.

use std::path::PathBuf;

use rustls::{DistinguishedName, RootCertStore};

use super::certificate::Certificate;
use super::files::PemFile;
use super::signed::PublicKey;
use super::{explain, unsupported};

/// The CAs in a file. Each is a trust anchor, whether or not it is a root.
#[derive(Debug)]
pub(super) struct Authorities {
    pub(super) path: PathBuf,
    pub(super) certificates: Vec<Certificate>,
    /// The same CAs, in the same order.
    pub(super) anchors: RootCertStore,
    pub(super) subjects: Vec<DistinguishedName>,
    /// Whether the file also contains a revocation list.
    pub(super) has_revocation_list: bool,
    /// Whether the CAs were derived from the secret that `path` names.
    pub(super) is_from_secret: bool,
}

impl Authorities {
    /// Fails if a certificate is damaged, or if no CA has a supported key.
    pub(super) fn read(file: &PemFile<'_>) -> Result<Self, String> {
        let certificates = file.certificates()?;
        let mut anchors = RootCertStore::empty();
        for certificate in &certificates {
            anchors.add(certificate.der.clone()).map_err(|error| {
                file.error(format_args!("contains a malformed CA certificate ({}): {error}", certificate.name()))
            })?;
        }
        let has_revocation_list = !file.revocation_lists()?.is_empty();
        let subjects = anchors.subjects();
        let this = Self {
            path: file.path.to_owned(),
            certificates,
            anchors,
            subjects,
            has_revocation_list,
            is_from_secret: false,
        };
        let mut unusable = this.unusable();
        if unusable.len() == this.certificates.len() { Err(unusable.swap_remove(0)) } else { Ok(this) }
    }

    /// Explains each CA whose signatures cannot be verified.
    pub(super) fn unusable(&self) -> Vec<String> {
        let whose = format!("the CA certificate in {}", self.path.display());
        let why = |ca| Some(format!("{} {}", explain::who(&whose, ca), unsupported::key(ca)?));
        self.certificates.iter().filter_map(why).collect()
    }

    /// Whether one of the CAs has this key. The key identifies a CA across renewals and cross-signatures.
    pub(super) fn has_key(&self, key: &PublicKey) -> bool {
        self.certificates.iter().any(|ca| ca.key == *key)
    }

    /// The file and its first subjects, for messages.
    pub(super) fn about(&self) -> String {
        const NAMED_MAX: usize = 3;
        let mut names: Vec<_> = self.certificates.iter().take(NAMED_MAX).map(Certificate::name).collect();
        if self.certificates.len() > NAMED_MAX {
            names.push("…".to_owned());
        }
        format!("{} ({})", self.path.display(), names.join("; "))
    }
}
