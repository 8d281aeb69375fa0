//! Selects the certificate, key and chain that this side presents.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SigningKey};

use super::certificate::Certificate;
use super::files::PemFile;
use super::signed::PublicKey;
use super::{explain, provider, unsupported};

/// A certificate, its private key and its intermediates.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    pub(super) certified: Arc<CertifiedKey>,
    pub(super) leaf: Certificate,
    pub(super) intermediates: Vec<Certificate>,
    /// The next time at which a certificate in the file expires or becomes valid, which can change the selection.
    pub(super) selected_until: u64,
}

impl Identity {
    /// Selects the best certificate that matches a key. `trusted` contains the CAs that the other side probably trusts.
    pub(super) fn read(
        certificates: &PemFile<'_>,
        keys: &PemFile<'_>,
        trusted: &[Certificate],
        now: u64,
    ) -> Result<Self, String> {
        let found = certificates.certificates()?;
        let load = |key: PrivateKeyDer<'static>| provider().key_provider.load_private_key(key).ok();
        let load = |key: &PrivateKeyDer<'static>| {
            load(key.clone_key()).or_else(|| found.iter().find_map(|leaf| load(leaf.key.complete(key)?)))
        };
        let loaded: Vec<_> = keys.keys()?.iter().map(load).collect();
        let mut candidates = Vec::new();
        for (index, key) in loaded.iter().flatten().enumerate() {
            let public = key.public_key().and_then(|public| PublicKey::parse(&public));
            for leaf in found.iter().filter(|leaf| Some(&leaf.key) == public.as_ref()) {
                let mut chain = vec![leaf];
                extend_chain(&mut chain, leaf, &found, trusted, now);
                let rank = (
                    chain.iter().all(|certificate| certificate.is_valid_at(now)),
                    chain.iter().any(|certificate| trusted.iter().any(|ca| certificate.is_issued_by(ca))),
                    unsupported::leaf(leaf).is_none(),
                    Reverse(index),
                    leaf.not_after,
                );
                candidates.push((Reverse(rank), chain, key));
            }
        }
        let Some((_, chain, key)) = candidates.into_iter().min_by_key(|(rank, ..)| *rank) else {
            return Err(mismatch(certificates, keys, &found, loaded.iter().any(Option::is_none)));
        };
        let changes = found.iter().flat_map(|found| [found.not_before, found.not_after.saturating_add(1)]);
        Ok(Self::new(&chain, key, changes.filter(|time| *time > now).min().unwrap_or(u64::MAX)))
    }

    fn new(chain: &[&Certificate], key: &Arc<dyn SigningKey>, selected_until: u64) -> Self {
        let encoded = chain.iter().map(|certificate| certificate.der.clone()).collect();
        Self {
            certified: Arc::new(CertifiedKey::new(encoded, Arc::clone(key))),
            leaf: chain[0].clone(),
            intermediates: chain[1..].iter().copied().cloned().collect(),
            selected_until,
        }
    }

    /// Rejects a client certificate that no node would accept.
    pub(super) fn check_for_client(&self, path: &Path, now: u64) -> Result<(), String> {
        let whose = format!("the certificate in {}", path.display());
        let expired = |certificate: &Certificate| explain::validity(certificate, now);
        let why = match unsupported::leaf(&self.leaf).or_else(|| expired(&self.leaf)) {
            Some(why) => Some(format!("{} {why}", explain::who(&whose, &self.leaf))),
            None => self
                .intermediates
                .iter()
                .find_map(|issuer| Some(format!("{} {}", explain::via(&whose, &self.leaf, issuer), expired(issuer)?))),
        };
        why.map_or(Ok(()), Err)
    }
}

/// Appends the issuers of `child` from `found`, and then theirs.
///
/// A CA that several CAs have signed appears once for each of them, because the other side may trust only one. Roots
/// are omitted. An issuer outside its validity period is included only if there is no alternative, so that errors name
/// it.
fn extend_chain<'a>(
    chain: &mut Vec<&'a Certificate>,
    child: &Certificate,
    found: &'a [Certificate],
    trusted: &[Certificate],
    now: u64,
) {
    let mut issuers: Vec<_> = found.iter().filter(|issuer| child.is_issued_by(issuer)).collect();
    issuers.sort_by_key(|issuer| Reverse(issuer.not_after));
    if issuers.iter().any(|issuer| issuer.is_valid_at(now)) || trusted.iter().any(|ca| child.is_issued_by(ca)) {
        issuers.retain(|issuer| issuer.is_valid_at(now));
    }
    for issuer in issuers {
        // Two CAs can have the same name, so a renewal must also have the same signer.
        let is_renewal = |other: &&Certificate| {
            (&other.subject, &other.key, &other.issuer) == (&issuer.subject, &issuer.key, &issuer.issuer)
                && found.iter().chain(trusted).all(|ca| other.is_issued_by(ca) == issuer.is_issued_by(ca))
        };
        if !issuer.is_issued_by(issuer) && !chain.iter().any(is_renewal) {
            chain.push(issuer);
            extend_chain(chain, issuer, found, trusted, now);
        }
    }
}

/// Explains why no key matches a certificate.
fn mismatch(certificates: &PemFile<'_>, keys: &PemFile<'_>, found: &[Certificate], has_unusable_key: bool) -> String {
    let leaf = found.iter().find(|certificate| !certificate.is_authority()).unwrap_or(&found[0]);
    let who = explain::who(&format!("the certificate in {}", certificates.path.display()), leaf);
    match unsupported::key(leaf) {
        Some(why) => format!("{who} {why}"),
        None if has_unusable_key => keys.error(format_args!(
            "contains a key that does not fit {who}, is damaged, or is not supported; use {} and a public exponent of \
             at least 65537. Issue a new certificate for a key generated with: {}",
            unsupported::KEY_TYPES,
            unsupported::NEW_KEY
        )),
        None => format!(
            "key mismatch: the key in {} does not fit {who}; use the private key that matches this certificate",
            keys.path.display()
        ),
    }
}
