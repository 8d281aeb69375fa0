//! Decoding of text files: UTF-8, or UTF-16 with a byte-order mark.

use std::io;
use std::path::Path;

/// Reads a text file.
///
/// # Errors
/// Fails if the file cannot be read or [decoded](decode).
pub fn read(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    decode(&bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, format!("it {why}")))
}

/// Returns the text without its byte-order mark, and with `\n` at the end of each line.
///
/// # Errors
/// Returns why the bytes are not text, worded to follow the name of the file. The error does not quote them.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let line = text.chars().take_while(|c| *c != char::REPLACEMENT_CHARACTER).filter(|c| *c == '\n').count() + 1;
        return Err(format!("is not valid {} on line {line}; save it as UTF-8", encoding.name()));
    }
    if text.contains('\0') {
        return Err("contains a NUL byte; if it is UTF-16 without a byte-order mark, save it as UTF-8".to_owned());
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Whether what should be the name of a file is probably a cluster's secret, which no message may repeat.
pub fn is_misplaced_secret(name: &str) -> bool {
    let is_digits = name.chars().all(|char| char.is_ascii_hexdigit() || char.is_whitespace());
    is_digits && name.trim().len() >= 32 && !Path::new(name).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_removed() {
        let marked = "\u{feff}käse\r\n";
        for bytes in ["käse\r".into(), marked.into(), utf16(marked, u16::to_le_bytes), utf16(marked, u16::to_be_bytes)]
        {
            assert_eq!(decode(&bytes).unwrap(), "käse\n", "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn an_error_names_the_encoding() {
        for (bytes, cause) in [
            (b"a\nk\xe4se".to_vec(), "is not valid UTF-8 on line 2"),
            (b"\xff\xfea\0b".to_vec(), "is not valid UTF-16LE on line 1"),
            (utf16("id", u16::to_le_bytes), "UTF-16 without a byte-order mark"),
            (utf16("id", u16::to_be_bytes), "UTF-16 without a byte-order mark"),
        ] {
            let why = decode(&bytes).unwrap_err();
            assert!(why.contains(cause), "{why}");
        }
    }
}
