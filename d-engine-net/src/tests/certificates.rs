//! CAs and certificates for tests.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::tls::{ClientTls, NodeTls, TlsFiles};

pub(crate) struct Authority {
    name: String,
    certificate: Certificate,
    key: Arc<KeyPair>,
}

/// What is special about a certificate.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Flaw {
    None,
    Expired,
    NotYetValid,
    ForServersOnly,
    ForClientsOnly,
    IsCa,
}

impl Authority {
    pub(crate) fn new(name: &str) -> Self {
        let key = Arc::new(KeyPair::generate().unwrap());
        Self { name: name.to_owned(), certificate: params(name, &[], Flaw::IsCa).self_signed(&key).unwrap(), key }
    }

    /// A new CA that this one has signed.
    pub(crate) fn intermediate(&self, name: &str) -> Self {
        self.certify(&Self::new(name), Flaw::None)
    }

    /// Another certificate for the name and key of `other`: a renewal or a cross-signature.
    pub(crate) fn certify(&self, other: &Self, flaw: Flaw) -> Self {
        let mut params = params(&other.name, &[], flaw);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.signed_by(&*other.key, &self.certificate, &self.key).unwrap();
        Self { name: other.name.clone(), certificate, key: Arc::clone(&other.key) }
    }

    pub(crate) fn pem(&self) -> String {
        self.certificate.pem()
    }

    /// A certificate and its key.
    pub(crate) fn sign(&self, name: &str, hosts: &[&str], flaw: Flaw) -> (String, String) {
        let key = KeyPair::generate().unwrap().serialize_pem();
        (self.sign_key(&key, name, hosts, flaw), key)
    }

    /// A certificate for an existing key.
    pub(crate) fn sign_key(&self, key: &str, name: &str, hosts: &[&str], flaw: Flaw) -> String {
        let key = KeyPair::from_pem(key).unwrap();
        params(name, hosts, flaw).signed_by(&key, &self.certificate, &self.key).unwrap().pem()
    }

    /// A revocation list with the serial numbers of these certificates. Its next update is due in 2090.
    pub(crate) fn revoke(&self, certificates: &[&str]) -> String {
        let revoked = |pem: &&str| {
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            RevokedCertParams {
                serial_number: SerialNumber::from_slice(webpki::EndEntityCert::try_from(&der).unwrap().serial()),
                revocation_time: date_time_ymd(2020, 1, 31),
                reason_code: Some(rcgen::RevocationReason::KeyCompromise),
                invalidity_date: None,
            }
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 31),
            next_update: date_time_ymd(2090, 1, 31),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: certificates.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.certificate, &self.key).unwrap().pem().unwrap()
    }
}

fn params(name: &str, hosts: &[&str], flaw: Flaw) -> CertificateParams {
    static SERIAL: AtomicU64 = AtomicU64::new(0x80);
    let mut params = CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>()).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SERIAL.fetch_add(1, Ordering::Relaxed).into());
    match flaw {
        Flaw::None => {}
        Flaw::Expired => params.not_after = date_time_ymd(2020, 1, 31),
        Flaw::NotYetValid => params.not_before = date_time_ymd(2090, 1, 31),
        Flaw::ForServersOnly => params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
        Flaw::ForClientsOnly => params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
        Flaw::IsCa => params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
    }
    params
}

/// A directory of files for one cluster: nodes on loopback, clients with certificates.
pub(crate) struct Files {
    directory: tempfile::TempDir,
    pub(crate) nodes: Authority,
    pub(crate) clients: Authority,
}

impl Files {
    pub(crate) fn new() -> Self {
        let files = Self {
            directory: tempfile::tempdir().unwrap(),
            nodes: Authority::new("nodes"),
            clients: Authority::new("clients"),
        };
        files.write("ca.pem", files.nodes.pem());
        files.write("client-ca.pem", files.clients.pem());
        files.write_pair("node", files.nodes.sign("node 1", &["127.0.0.1", "localhost"], Flaw::None));
        files.write_pair("client", files.clients.sign("client", &[], Flaw::None));
        files
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        std::fs::write(self.path(name), content).unwrap();
        self.path(name)
    }

    /// `NAME.pem` and `NAME.key`.
    pub(crate) fn write_pair(&self, name: &str, (certificate, key): (String, String)) {
        self.write(&format!("{name}.pem"), certificate);
        self.write(&format!("{name}.key"), key);
    }

    /// The files of a node that demands certificates of clients.
    pub(crate) fn of_node(&self) -> TlsFiles {
        let mut files = TlsFiles::new(self.path("node.pem"), self.path("node.key"), self.path("ca.pem"));
        files.client_ca = Some(self.path("client-ca.pem"));
        files
    }

    pub(crate) fn node(&self, required: bool) -> NodeTls {
        NodeTls::load(self.of_node(), required).unwrap()
    }

    /// A client that shows the certificate `NAME.pem`.
    pub(crate) fn client(&self, name: &str) -> ClientTls {
        let (certificate, key) = (self.path(&format!("{name}.pem")), self.path(&format!("{name}.key")));
        ClientTls::new(self.path("ca.pem")).certificate(certificate, key)
    }
}
