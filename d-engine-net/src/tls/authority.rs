//! Verifies certificates against the authorities of a file, and says in words why one is refused.
//!
//! rustls decides; the wrappers here only note the certificate that it refuses, which its errors do not describe.

use std::path::Path;
use std::sync::{Arc, Mutex};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate::Details;
use super::explain;
use super::files::PemFile;
use super::provider;
use crate::sync::lock;

/// The authorities that a file names.
#[derive(Debug)]
pub(super) struct Authorities {
    /// The file with the subjects, for messages.
    pub(super) about: String,
    pub(super) details: Vec<Details>,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Authorities {
    pub(super) fn read(file: &PemFile<'_>) -> Result<Self, String> {
        let path = file.path;
        let failed = |why: String| format!("{} contains no usable CA certificate: {why}", path.display());
        let mut roots = RootCertStore::empty();
        let mut details = Vec::new();
        for certificate in file.certificates()? {
            details.extend(Details::of(&certificate));
            roots.add(certificate).map_err(|error| failed(error.to_string()))?;
        }
        let roots = Arc::new(roots);
        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider()).build();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
        Ok(Self {
            about: about(path, &details),
            details,
            servers: servers.map_err(|error| failed(error.to_string()))?,
            clients: clients.map_err(|error| failed(error.to_string()))?,
        })
    }

    /// Checks one's own certificate as the other nodes will.
    pub(super) fn check_own(&self, path: &Path, chain: &[CertificateDer<'static>]) -> Result<(), String> {
        let [first, others @ ..] = chain else { return Err(format!("{} contains no certificate", path.display())) };
        let whose = format!("the certificate in {}", path.display());
        let names = Details::of(first).map(|details| details.names).unwrap_or_default();
        let name = names.iter().find_map(|name| ServerName::try_from(name.trim_start_matches("*.").to_owned()).ok());
        let Some(name) = name else {
            return Err(format!(
                "{whose} lists no hosts; issue a certificate with the node's host names and IP addresses as subject \
                 alternative names"
            ));
        };
        let now = UnixTime::now();
        let as_server = self.servers.verify_server_cert(first, others, &name, &[], now).map(|_| ());
        let verified = match as_server {
            // A name with a wildcard is not valid for its own parent; everything else was checked before the name.
            Err(Error::InvalidCertificate(error)) if explain::is_about_name(&error) => Ok(()),
            other => other,
        };
        verified
            .and_then(|()| self.clients.verify_client_cert(first, others, now).map(|_| ()))
            .map_err(|error| explain::refused(&whose, first, &error, &self.about))
    }
}

fn about(path: &Path, details: &[Details]) -> String {
    const NAMED_MAX: usize = 3;
    let mut names: Vec<&str> = details.iter().map(|details| details.subject.as_str()).take(NAMED_MAX).collect();
    if details.len() > NAMED_MAX {
        names.push("…");
    }
    format!("{} ({})", path.display(), names.join("; "))
}

/// Why a certificate was refused on one connection.
pub(super) type Refusal = Arc<Mutex<Option<String>>>;

/// Checks the certificate at the other end of one connection.
#[derive(Debug)]
pub(super) struct Verifier {
    authorities: Arc<Authorities>,
    /// Whose certificate it is, for messages.
    whose: String,
    refusal: Refusal,
    /// Whether a handshake fails without a certificate.
    is_mandatory: bool,
}

impl Verifier {
    pub(super) fn new(authorities: &Arc<Authorities>, whose: String) -> (Arc<Self>, Refusal) {
        Self::with(authorities, whose, true)
    }

    /// Lets a client without a certificate through the handshake. The caller must refuse it afterwards.
    pub(super) fn lenient(authorities: &Arc<Authorities>, whose: String) -> (Arc<Self>, Refusal) {
        Self::with(authorities, whose, false)
    }

    fn with(authorities: &Arc<Authorities>, whose: String, is_mandatory: bool) -> (Arc<Self>, Refusal) {
        let refusal = Refusal::default();
        let verifier =
            Self { authorities: Arc::clone(authorities), whose, refusal: Arc::clone(&refusal), is_mandatory };
        (Arc::new(verifier), refusal)
    }

    fn note<T>(&self, certificate: &CertificateDer<'_>, result: Result<T, Error>) -> Result<T, Error> {
        result.inspect_err(|error| {
            let why = explain::refused(&self.whose, certificate, error, &self.authorities.about);
            *lock(&self.refusal) = Some(why);
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.authorities.servers.verify_server_cert(certificate, others, name, ocsp, now);
        self.note(certificate, verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.servers.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.servers.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.servers.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.authorities.clients.verify_client_cert(certificate, others, now);
        self.note(certificate, verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.clients.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.clients.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.clients.supported_verify_schemes()
    }
}
