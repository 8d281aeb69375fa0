//! Certificate revocation lists (CRLs).
//!
//! webpki's own support is not used. It rejects version 1 lists, which `openssl ca -gencrl` writes by default, and it
//! consults only the first list with the issuer's name, which fails when a CA is replaced by one with the same name.

use std::collections::HashSet;
use std::path::PathBuf;

use x509_cert::der::Decode as _;
use x509_cert::der::oid::db::rfc5280::ID_CE_CERTIFICATE_ISSUER;
use x509_cert::ext::Extension;

use super::certificate::{Certificate, date};
use super::files::PemFile;
use super::signed::{INTEGER, SEQUENCE, Signed, content, fields, name_text, seconds};

/// The lists in one file. A certificate is revoked if any list that its issuer has signed contains it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Revocations {
    pub(super) path: PathBuf,
    lists: Vec<List>,
}

#[derive(Debug, PartialEq, Eq)]
struct List {
    signed: Signed,
    issuer: Vec<u8>,
    next_update: Option<u64>,
    serials: HashSet<Vec<u8>>,
    /// Whether it also covers the certificates of other CAs.
    is_indirect: bool,
    /// Whether a CA in the port's files has signed it. If not, the issuer may be an intermediate that peers present.
    is_verified: bool,
}

impl Revocations {
    /// Reads the lists, and verifies those that name one of the `known` CAs as their issuer.
    pub(super) fn read(file: &PemFile<'_>, known: &[&Certificate]) -> Result<Self, String> {
        let mut lists = Vec::new();
        for der in file.revocation_lists()? {
            let mut list = List::parse(&der).ok_or_else(|| {
                file.error("contains a damaged revocation list; check that the file was copied correctly")
            })?;
            let issuer = name_text(&list.issuer);
            let refused = |why: &str| Err(file.error(format_args!("contains a revocation list ({issuer}) that {why}")));
            if let Some(algorithm) = list.signed.unsupported() {
                return refused(&format!(
                    "is signed with {algorithm}, which is not supported; generate it again with: openssl ca -gencrl \
                     -md sha256"
                ));
            }
            if list.is_indirect {
                return refused("is indirect, which is not supported; use a separate list from each CA");
            }
            let is_signer = |ca: &&Certificate| ca.subject == list.issuer && list.signed.is_by(&ca.key) == Some(true);
            list.is_verified = known.iter().any(is_signer);
            lists.push(list);
        }
        // An unverified list next to a verified one belongs to an earlier or later CA with the same name.
        let is_unverified = |ca: &&&Certificate| {
            lists.iter().filter(|list| list.issuer == ca.subject).map(|list| list.is_verified).max() == Some(false)
        };
        if let Some(ca) = known.iter().find(is_unverified) {
            return Err(file.error(format_args!(
                "contains a revocation list ({}) that was not signed by the trusted CA with that name; replace or \
                 remove the list",
                ca.name()
            )));
        }
        if lists.is_empty() {
            return Err(file.error("contains no revocation list; expected a -----BEGIN X509 CRL----- line"));
        }
        Ok(Self { path: file.path.to_owned(), lists })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// Finds a revoked certificate in a verified path, which runs from the leaf to the trust anchor.
    pub(super) fn revoked<'a>(&self, path: &'a [Certificate]) -> Option<&'a Certificate> {
        let is_revoked = |(index, certificate): &(usize, &Certificate)| {
            let has_it = |list: &&List| list.issuer == certificate.issuer && list.serials.contains(&certificate.serial);
            self.lists.iter().filter(has_it).any(|list| match path.get(index + 1) {
                Some(issuer) => list.signed.is_by(&issuer.key) == Some(true),
                // The anchor can be an intermediate that its root has revoked. The root's key may be unknown.
                None => certificate.issuer != certificate.subject,
            })
        };
        path.iter().enumerate().find(is_revoked).map(|(_, certificate)| certificate)
    }

    /// Warnings about lists that are out of date or may be the wrong ones. The lists still apply.
    pub(super) fn notices(&self, now: u64) -> Vec<String> {
        let path = self.path.display();
        let mut notices = Vec::new();
        for list in &self.lists {
            let is_superseded = |due| {
                self.lists
                    .iter()
                    .any(|other| other.issuer == list.issuer && other.next_update.is_none_or(|at| at > due))
            };
            if let Some(due) = list.next_update.filter(|due| *due < now && !is_superseded(*due)) {
                notices.push(format!(
                    "the revocation list in {path} ({}) was due for an update on {}; it still applies, but may lack \
                     recent revocations. Replace it with the CA's current list",
                    name_text(&list.issuer),
                    date(due)
                ));
            }
        }
        if let Some(first) = self.lists.first().filter(|_| !self.lists.iter().any(|list| list.is_verified)) {
            notices.push(format!(
                "no revocation list in {path} is from a configured CA; check that it is the right file (its first \
                 list is from {})",
                name_text(&first.issuer)
            ));
        }
        notices
    }
}

impl List {
    fn parse(der: &[u8]) -> Option<Self> {
        let signed = Signed::parse(der)?;
        let all = fields(&signed.data)?;
        let has_version = all.first()?.starts_with(&[INTEGER]);
        let [_algorithm, issuer, this_update, optional @ ..] = &all[usize::from(has_version)..] else { return None };
        seconds(this_update)?;
        let entries = optional.iter().find(|field| field.starts_with(&[SEQUENCE]));
        let (mut serials, mut is_indirect) = (HashSet::new(), false);
        for entry in entries.map_or(Some(Vec::new()), |entries| fields(entries))? {
            let entry = fields(entry)?;
            serials.insert(content(entry.first()?)?.to_vec());
            if let Some(extensions) = entry.get(2) {
                let extensions = Vec::<Extension>::from_der(extensions).ok()?;
                is_indirect |= extensions.iter().any(|extension| extension.extn_id == ID_CE_CERTIFICATE_ISSUER);
            }
        }
        let next_update = optional.first().and_then(|field| seconds(field));
        Some(Self { issuer: issuer.to_vec(), next_update, serials, is_indirect, is_verified: false, signed })
    }
}
