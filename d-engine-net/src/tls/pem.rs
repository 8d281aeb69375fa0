//! Reads the blocks of a PEM file with rustls's parser, and makes sure that it skips none unnoticed.
//!
//! Errors never quote the file, because it may contain a private key. The parser's own messages do.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use rustls::pki_types::pem::{Error, PemObject as _, SectionKind};

const BEGIN: &str = "-----BEGIN";
/// The base64 encoding of `-----BEGIN`, as at the start of a value in a Kubernetes secret.
pub(super) const ENCODED_BEGIN: &str = "LS0tLS1CRUdJ";
/// The header of a key that is encrypted in OpenSSL's traditional format.
pub(super) const ENCRYPTION_HEADER: &str = "Proc-Type:";

pub(super) struct Block {
    pub(super) kind: SectionKind,
    /// The line on which it begins, counting from 1.
    pub(super) line: usize,
    pub(super) der: Vec<u8>,
    /// Whether OpenSSL's trust settings may follow the certificate.
    pub(super) has_trust_settings: bool,
}

/// Returns the file as ASCII text, without comments and indentation.
pub(super) fn text(content: &[u8]) -> Result<String, String> {
    // PEM is ASCII, so dropping all other bytes decodes UTF-16 and removes every byte-order mark. A decoder would lose the
    // second of two concatenated files if their encodings differ.
    let ascii = |bytes: &[u8]| -> String {
        bytes.iter().filter(|byte| matches!(byte, 1..=127)).map(|byte| char::from(*byte)).collect()
    };
    let mut text = ascii(content);
    if text.trim_start().starts_with(ENCODED_BEGIN) {
        let decoded = STANDARD_NO_PAD.decode(String::from_iter(text.split_whitespace()).trim_end_matches('='));
        text = ascii(&decoded.map_err(|_| "it is base64-encoded, but the encoding is damaged")?);
    }
    // A whole block on such a line may have lost its line breaks together with the comment above it.
    let is_comment = |line: &str| line.starts_with('#') && !(line.contains(BEGIN) && line.contains("-----END"));
    Ok(text.lines().map(str::trim).flat_map(|line| [if is_comment(line) { "" } else { line }, "\n"]).collect())
}

/// Returns the blocks, or an error if any is damaged or has an unknown label. Parameters and unusable keys are skipped.
pub(super) fn blocks(text: &str) -> Result<Vec<Block>, String> {
    let mut blocks = Vec::new();
    let mut line = 1;
    // The parser silently skips a block whose first line is not exact, so it receives one block at a time.
    for (index, part) in text.split(BEGIN).enumerate() {
        let mut outside = part;
        if index > 0 {
            blocks.extend(block(part, line).map_err(|why| format!("the block that begins on line {line} {why}"))?);
            outside = part.split_once("-----END").map_or("", |(_, after)| after);
        }
        line += part.matches('\n').count();
        if let Some(at) = outside.lines().position(is_marker) {
            let line = line - outside.matches('\n').count() + at;
            return Err(format!("the marker on line {line} is damaged or has no matching -----BEGIN line"));
        }
    }
    Ok(blocks)
}

/// Parses the text that follows a BEGIN marker.
fn block(part: &str, line: usize) -> Result<Option<Block>, &'static str> {
    let label = part.split('-').next().unwrap_or_default();
    let pem = BEGIN.to_owned() + &part.replace("TRUSTED CERTIFICATE", "CERTIFICATE");
    match <(SectionKind, Vec<u8>)>::from_pem_slice(pem.as_bytes()) {
        Ok((kind, der)) => Ok(Some(Block { kind, line, der, has_trust_settings: label == " TRUSTED CERTIFICATE" })),
        Err(Error::NoItemsFound) if label.ends_with(" KEY") || label.ends_with(" PARAMETERS") => Ok(None),
        Err(Error::NoItemsFound) => Err("has an unknown label"),
        Err(Error::Base64Decode(_)) if label.ends_with(" KEY") && part.contains(ENCRYPTION_HEADER) => Ok(None),
        Err(Error::Base64Decode(_)) => Err("is not valid base64"),
        Err(_) => Err("has no matching -----END line, or its markers are not on lines of their own"),
    }
}

/// Whether a line holds the remains of a marker, for example one whose dashes a word processor has replaced.
fn is_marker(line: &str) -> bool {
    line.contains("--BEGIN") || line.contains("--END") || line.trim_start_matches('-').starts_with("BEGIN ")
}
