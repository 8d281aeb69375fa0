//! Reads text files that may have a byte-order mark and any style of line ending.

/// Why UTF-16 text is refused, to be read behind the file's name.
pub const UTF16: &str = "is encoded as UTF-16; save it as UTF-8, or convert it with: iconv -f UTF-16 -t UTF-8";

/// Whether a file that begins with these bytes, at least two, is UTF-16 text.
pub fn is_utf16(beginning: &[u8]) -> bool {
    match beginning {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => true,
        // Without a mark: every other byte of plain English is zero.
        [first, second, ..] => (*first == 0) != (*second == 0),
        _ => false,
    }
}

/// The text of a file, without a byte-order mark and with `\n` at the ends of lines.
///
/// # Errors
/// Why it is no text, to be read behind the file's name.
pub fn decode(bytes: Vec<u8>) -> Result<String, String> {
    if is_utf16(&bytes) {
        return Err(UTF16.to_owned());
    }
    let text = String::from_utf8(bytes).map_err(|error| {
        let (sound, bytes) = (error.utf8_error().valid_up_to(), error.as_bytes());
        let line = bytes[..sound].iter().filter(|byte| **byte == b'\n').count() + 1;
        format!(
            "is not valid UTF-8: line {line} contains the byte {:#04x}, which suggests a legacy encoding; save it as UTF-8",
            bytes[sound]
        )
    })?;
    let text = match text.strip_prefix('\u{feff}') {
        Some(rest) => rest.to_owned(),
        None => text,
    };
    Ok(if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_and_line_ends_of_other_systems_are_no_part_of_a_text() {
        for bytes in ["a = 1\nb\n", "\u{feff}a = 1\r\nb\r\n", "a = 1\rb\r"] {
            assert_eq!(decode(bytes.into()).unwrap(), "a = 1\nb\n", "{bytes:?}");
        }
        assert_eq!(decode(vec![]).unwrap(), "");
    }

    #[test]
    fn another_encoding_is_named() {
        let utf16 =
            |mark: &str, order: fn(u16) -> [u8; 2]| format!("{mark}id").encode_utf16().flat_map(order).collect();
        for bytes in [
            utf16("\u{feff}", u16::to_le_bytes),
            utf16("\u{feff}", u16::to_be_bytes),
            utf16("", u16::to_le_bytes),
            utf16("", u16::to_be_bytes),
        ] {
            assert!(decode(bytes).unwrap_err().contains("is encoded as UTF-16"));
        }
        let latin = decode(b"a\nk\xe4se".to_vec()).unwrap_err();
        assert!(latin.contains("line 2 contains the byte 0xe4"), "{latin}");
    }
}
