//! Why a handshake failed, in words: what was found, what was expected, and how to mend it.

use std::io;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use super::certificate::{Details, date};

/// Why a certificate is refused. `whose` begins the sentence, as in "the certificate of a:1"; `authorities` says which
/// ones were expected.
pub(super) fn refused(whose: &str, certificate: &CertificateDer<'_>, error: &Error, authorities: &str) -> String {
    let Error::InvalidCertificate(error) = error else { return format!("{whose} was rejected: {error}") };
    let Some(Details { subject, issuer, names, is_authority, .. }) = Details::of(certificate) else {
        return format!("{whose} cannot be parsed: it is corrupt or not an X.509 certificate");
    };
    let who = if subject.is_empty() { whose.to_owned() } else { format!("{whose} ({subject})") };
    match error {
        CertificateError::ExpiredContext { time, not_after } => {
            format!("{who} expired on {} (the current time is {}); renew it", at(*not_after), at(*time))
        }
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "{who} is not valid before {} (the current time is {}); check the clocks of both machines, or wait until \
             it becomes valid",
            at(*not_before),
            at(*time)
        ),
        CertificateError::UnknownIssuer => format!(
            "{who} was signed by \"{issuer}\", which is not a CA in {authorities}; use a certificate signed by a \
             trusted CA, or add the issuer's certificate to that file"
        ),
        CertificateError::BadSignature => format!(
            "{who} was signed by a CA named \"{issuer}\", but the signature does not match the CA with that name in \
             {authorities}; use the CA file that matches the certificate"
        ),
        error if is_about_name(error) => {
            let CertificateError::NotValidForNameContext { expected, .. } = error else {
                return format!("{who} is valid only for other hosts: {}", list(&names));
            };
            let expected = expected.to_str();
            format!(
                "{who} is valid for {}, not {expected}; issue a certificate for {expected}, or connect using a name \
                 listed in the certificate",
                list(&names)
            )
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => format!(
            "{who} is not valid for this purpose: {error}. A node certificate must either include both the serverAuth \
             and clientAuth extended key usages or omit the extension"
        ),
        _ if is_authority => {
            format!(
                "{who} is a CA certificate and cannot be used as a node or client certificate; use a certificate \
                 signed by this CA"
            )
        }
        error => format!("{who} was rejected: {error}"),
    }
}

/// Whether a certificate is refused only for the name that was dialled.
pub(super) fn is_about_name(error: &CertificateError) -> bool {
    matches!(error, CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. })
}

fn at(time: UnixTime) -> String {
    date(time.as_secs())
}

fn list(names: &[String]) -> String {
    if names.is_empty() { "no host".to_owned() } else { names.join(", ") }
}

/// Why a handshake that this side began has failed.
pub(super) fn dialling(error: &io::Error) -> String {
    const PLAIN: &str =
        "the server does not use TLS; connect without TLS, or start that node with a certificate (--tls-cert)";
    match tls_error(error) {
        Some(Error::InvalidMessage(_) | Error::AlertReceived(AlertDescription::ProtocolVersion)) => PLAIN.to_owned(),
        Some(error) => of_connection(error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => PLAIN.to_owned(),
        None => error.to_string(),
    }
}

/// Why a handshake that the other side began has failed.
pub(super) fn accepting(error: &io::Error) -> String {
    match tls_error(error) {
        Some(Error::NoCertificatesPresented) => {
            "the client presented no certificate, but this node requires one; start the client with --tls-cert and \
             --tls-key"
                .to_owned()
        }
        Some(Error::AlertReceived(alert)) => format!("the client rejected this node's certificate: {}", reason(*alert)),
        Some(Error::NoApplicationProtocol) => {
            "the client supports neither HTTP nor the d-engine peer protocol".to_owned()
        }
        Some(error) => error.to_string(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "the client aborted the handshake".to_owned(),
        None => error.to_string(),
    }
}

/// Why an open connection has ended, if TLS is the cause: the other side checks this side's certificate only then.
pub(super) fn ending(error: io::Error) -> io::Error {
    let why = tls_error(&error).map(of_connection);
    why.map_or(error, io::Error::other)
}

fn of_connection(error: &Error) -> String {
    match error {
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate; specify a certificate and its key (--tls-cert and --tls-key)"
                .to_owned()
        }
        Error::AlertReceived(alert) => format!("the server rejected the connection: {}", reason(*alert)),
        Error::PeerIncompatible(PeerIncompatible::ServerDoesNotSupportTls12Or13) => {
            "the server supports only obsolete TLS versions; TLS 1.2 or later is required".to_owned()
        }
        error => error.to_string(),
    }
}

fn reason(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateExpired => {
            "the local certificate has expired or is not yet valid according to the remote clock; renew the \
             certificate, or check both clocks"
                .to_owned()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the local certificate is not signed by a CA that the remote side trusts; see the remote node's log for \
             the expected CA"
                .to_owned()
        }
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "the local certificate was not accepted; see the remote node's log for the reason".to_owned()
        }
        AlertDescription::UnsupportedCertificate => "the local certificate is not valid for this purpose".to_owned(),
        other => format!("{other:?}"),
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}
