//! Reads certificates and keys from files as people save them.
//!
//! PEM with any line ends, a byte order mark, indentation and other text around it, or DER. Errors name the file and the
//! command that mends it.

use std::borrow::Cow;
use std::fmt::Display;
use std::path::Path;

use rustls::pki_types::pem::{PemObject as _, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Bytes of a file, at most; the authorities of a whole system have about 200 KB.
const FILE_LEN_MAX: u64 = 16 << 20;

/// A file and its content.
pub(super) struct PemFile<'a> {
    pub(super) path: &'a Path,
    pub(super) content: &'a [u8],
}

/// Reads a file that holds certificates or keys.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let read = || {
        let len = std::fs::metadata(path)?.len();
        if len > FILE_LEN_MAX {
            return Err(std::io::Error::other(format!(
                "the file is too large to be a certificate or key ({len} bytes)"
            )));
        }
        std::fs::read(path)
    };
    read().map_err(|error| format!("cannot read {}: {error}", path.display()))
}

impl PemFile<'_> {
    fn error(&self, why: impl Display) -> String {
        format!("{} {why}", self.path.display())
    }

    /// All certificates of the file, in its order.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        if is_der(self.content) {
            self.check_der()?;
            return Ok(vec![CertificateDer::from(self.content.to_vec())]);
        }
        let text = self.text();
        let sections = self.sections(&text)?;
        let found: Vec<_> = sections
            .into_iter()
            .filter(|(kind, _)| *kind == SectionKind::Certificate)
            .map(|(_, der)| der.into())
            .collect();
        if !found.is_empty() {
            return Ok(found);
        }
        Err(self.error(match () {
            () if text.contains("PRIVATE KEY-----") => {
                "contains a private key but no certificate; the certificate and key files may be swapped".to_owned()
            }
            () if text.contains("-----BEGIN CERTIFICATE REQUEST-----") => {
                "contains a certificate signing request, not a certificate; use the certificate issued by the CA"
                    .to_owned()
            }
            () if text.contains("-----BEGIN PKCS7-----") => {
                let path = self.path.display();
                format!("is in PKCS#7 format; convert it with: openssl pkcs7 -in {path} -print_certs -out {path}.pem")
            }
            () => "contains no certificate; expected a -----BEGIN CERTIFICATE----- line".to_owned(),
        }))
    }

    /// All private keys of the file, in its order.
    pub(super) fn keys(&self) -> Result<Vec<PrivateKeyDer<'static>>, String> {
        if is_der(self.content) {
            self.check_der()?;
            let key = PrivateKeyDer::try_from(self.content.to_vec());
            return key.map(|key| vec![key]).map_err(|_| self.error("is in DER format but is not a private key"));
        }
        let text = self.text();
        if text.contains("-----BEGIN ENCRYPTED PRIVATE KEY-----") || text.contains("Proc-Type: 4,ENCRYPTED") {
            let path = self.path.display();
            return Err(self.error(format_args!(
                "is encrypted, and encrypted keys are not supported; decrypt it with: openssl pkey -in {path} -out \
                 {path}.plain"
            )));
        }
        let sections = self.sections(&text)?;
        let found: Vec<_> = sections.into_iter().filter_map(|(kind, der)| PrivateKeyDer::from_pem(kind, der)).collect();
        if !found.is_empty() {
            return Ok(found);
        }
        Err(self.error(match text.contains("-----BEGIN CERTIFICATE-----") {
            true => "contains a certificate but no private key; the certificate and key files may be swapped",
            false => "contains no private key; expected a -----BEGIN PRIVATE KEY----- line",
        }))
    }

    /// The PEM sections of `text`, but for those of no interest here.
    fn sections(&self, text: &str) -> Result<Vec<(SectionKind, Vec<u8>)>, String> {
        let sections: Result<Vec<_>, _> = <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()).collect();
        sections.map_err(|error| {
            self.error(format_args!("is not valid PEM: {error}; check that the file was copied correctly"))
        })
    }

    /// The text with plain line ends and nothing around the lines.
    fn text(&self) -> String {
        let text = decode(self.content);
        // `openssl x509` and some older tools write the longer name.
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        lines.map(|line| line.replace("X509 CERTIFICATE-----", "CERTIFICATE-----") + "\n").collect()
    }

    /// Names the formats that begin like a certificate in DER and are none.
    fn check_der(&self) -> Result<(), String> {
        // PKCS#12 is a sequence that begins with the number 3.
        let is_pkcs12 = self.content.get(4..7) == Some(&[2, 1, 3][..]);
        let path = self.path.display();
        match is_pkcs12 {
            true => Err(self.error(format_args!(
                "is in PKCS#12 format; convert it with: openssl pkcs12 -in {path} -nodes -out {path}.pem"
            ))),
            false => Ok(()),
        }
    }
}

/// Whether the bytes are a sequence in DER, as certificates and keys are.
fn is_der(content: &[u8]) -> bool {
    match content {
        // The length takes further bytes, or it is this one.
        [0x30, len, rest @ ..] => *len >= 0x80 || usize::from(*len) == rest.len(),
        _ => false,
    }
}

/// UTF-8, or UTF-16 as PowerShell writes it.
fn decode(content: &[u8]) -> Cow<'_, str> {
    let wide = |unit: fn([u8; 2]) -> u16, bytes: &[u8]| {
        let units: Vec<u16> = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]])).collect();
        Cow::Owned(String::from_utf16_lossy(&units))
    };
    match content {
        [0xff, 0xfe, rest @ ..] => wide(u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => wide(u16::from_be_bytes, rest),
        _ => String::from_utf8_lossy(content),
    }
}
