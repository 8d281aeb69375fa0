//! Finds the blocks in a PEM file, whatever happened to its line endings and its encoding.
//!
//! Errors never quote the file, because it may contain a private key.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

const DASHES: &str = "-----";
/// The base64 encoding of `-----BEGIN`, as at the start of a value in a Kubernetes secret.
pub(super) const ENCODED_BEGIN: &str = "LS0tLS1CRUdJ";

/// What a block contains, according to its label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Certificate,
    /// A certificate followed by OpenSSL's trust settings.
    TrustedCertificate,
    Key,
    EncryptedKey,
    SshKey,
    RevocationList,
    Request,
    Pkcs7,
    /// Parameters and public keys, which tools write next to a private key.
    Unneeded,
}

pub(super) struct Block {
    pub(super) kind: Kind,
    /// The line on which it begins, counting from 1.
    pub(super) line: usize,
    body: String,
}

impl Block {
    pub(super) fn decode(&self) -> Result<Vec<u8>, String> {
        base64(&self.body).ok_or_else(|| format!("the block that begins on line {} is not valid base64", self.line))
    }
}

/// Returns every block, or an error if any is incomplete or of an unknown kind.
pub(super) fn blocks(content: &[u8]) -> Result<Vec<Block>, String> {
    let text = text(content)?;
    let (mut blocks, mut rest, mut line) = (Vec::new(), text.as_str(), 1);
    let line_ends = |text: &str| text.matches('\n').count();
    loop {
        let (outside, block) = rest.split_at(rest.find("-----BEGIN").unwrap_or(rest.len()));
        if let Some(at) = stray_marker(outside) {
            let line = line + line_ends(&outside[..at]);
            return Err(format!("the marker on line {line} is damaged or has no matching -----BEGIN line"));
        }
        if block.is_empty() {
            return Ok(blocks);
        }
        line += line_ends(outside);
        let problem = |what: &str| format!("the block that begins on line {line} {what}");
        let (label, body, after) = split_block(block).ok_or_else(|| problem("has no matching -----END line"))?;
        let kind = kind(&label, body).ok_or_else(|| problem("has an unknown label"))?;
        blocks.push(Block { kind, line, body: body.to_owned() });
        line += line_ends(&block[..block.len() - after.len()]);
        rest = after;
    }
}

/// The file as ASCII text without comments.
fn text(content: &[u8]) -> Result<String, String> {
    // PEM is ASCII, so dropping all other bytes decodes UTF-16 and removes byte order marks and no-break spaces, even
    // if files with different encodings were concatenated.
    let ascii = |bytes: &[u8]| -> String {
        bytes.iter().filter(|byte| matches!(byte, 1..=127)).map(|byte| char::from(*byte)).collect()
    };
    let mut text = ascii(content);
    if text.trim_start().starts_with(ENCODED_BEGIN) {
        text = ascii(&base64(&text).ok_or("it is base64-encoded, but the encoding is damaged")?);
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut kept = String::with_capacity(text.len());
    for (index, line) in text.lines().enumerate() {
        if !line.trim_start().starts_with('#') {
            kept.push_str(line);
        } else if line.contains("-----BEGIN") && line.contains("-----END") {
            // The block was either commented out, or flattened together with a comment above it.
            return Err(format!(
                "line {} is a comment that contains a whole block; remove the # or the line",
                index + 1
            ));
        }
        kept.push('\n');
    }
    Ok(kept)
}

/// Splits text that starts with a BEGIN marker into the label, the body, and the text after the END marker.
fn split_block(text: &str) -> Option<(String, &str, &str)> {
    let (label, rest) = text.strip_prefix("-----BEGIN")?.split_once(DASHES)?;
    let (body, rest) = rest.split_once(DASHES)?;
    let (end_label, after) = rest.strip_prefix("END")?.split_once(DASHES)?;
    let label = compact(label);
    (label == compact(end_label)).then_some((label, body, after))
}

/// Finds the remains of a marker, for example one whose dashes a word processor has replaced.
fn stray_marker(text: &str) -> Option<usize> {
    let remains = ["-END", "-BEGIN", "BEGIN CERTIFICATE", "END CERTIFICATE", "PRIVATE KEY-", "BEGIN X509", "END X509"];
    let is_marker = |(at, found): &(usize, &str)| !found.starts_with('-') || text[..*at].ends_with('-');
    remains.iter().flat_map(|marker| text.match_indices(marker)).filter(is_marker).map(|(at, _)| at).min()
}

fn kind(label: &str, body: &str) -> Option<Kind> {
    Some(match label {
        "CERTIFICATE" | "X509CERTIFICATE" | "X.509CERTIFICATE" => Kind::Certificate,
        "TRUSTEDCERTIFICATE" => Kind::TrustedCertificate,
        "ENCRYPTEDPRIVATEKEY" => Kind::EncryptedKey,
        "OPENSSHPRIVATEKEY" => Kind::SshKey,
        _ if label.ends_with("PRIVATEKEY") && body.contains("Proc-Type:") => Kind::EncryptedKey,
        _ if label.ends_with("PRIVATEKEY") => Kind::Key,
        "X509CRL" => Kind::RevocationList,
        "CERTIFICATEREQUEST" | "NEWCERTIFICATEREQUEST" => Kind::Request,
        "PKCS7" | "CMS" => Kind::Pkcs7,
        _ if label.ends_with("PARAMETERS") || label.ends_with("PUBLICKEY") => Kind::Unneeded,
        _ => return None,
    })
}

fn base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(compact(text).trim_end_matches('=')).ok()
}

/// Removes whitespace, including the escape sequences of JSON strings and environment files.
fn compact(text: &str) -> String {
    text.replace("\\n", "").replace("\\r", "").replace("\\/", "/").split_whitespace().collect()
}
