//! The entries that `consul kv import` reads, and the keys that it cannot store.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// The default of Consul's `kv_max_value_size`.
pub(super) const VALUE_LEN_MAX: u64 = 512 << 10;

/// Encodes one entry of the array.
///
/// # Errors
/// Why Consul would reject the key or store it under another name, as the rest of a sentence about the key.
pub(super) fn entry(key: &[u8], value: &[u8]) -> Result<String, &'static str> {
    let key = std::str::from_utf8(key).map_err(|_| "is not valid UTF-8")?;
    check(key)?;
    Ok(format!(r#"{{"key":{},"flags":0,"value":"{}"}}"#, Value::from(key), STANDARD.encode(value)))
}

/// A key is part of a URL path, which Consul validates and normalises.
fn check(key: &str) -> Result<(), &'static str> {
    // Recent versions also check the key after percent-decoding it.
    let decoded = key.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/");
    if key.starts_with('/') {
        Err("starts with a slash (see --strip-prefix)")
    } else if key.contains("//") {
        Err("contains two consecutive slashes")
    } else if key.split('/').any(|segment| segment == ".") || decoded.split('/').any(|segment| segment == "..") {
        Err("contains . or .. as a path segment")
    } else if key.starts_with(' ') || key.ends_with(' ') {
        Err("starts or ends with a space")
    } else if !key.chars().all(is_printable) {
        Err("contains a character that is not printable")
    } else {
        Ok(())
    }
}

/// Go's `unicode.IsPrint`. Rust escapes the same characters, and also a combining mark at the start of a string.
fn is_printable(character: char) -> bool {
    if character.is_ascii() {
        return !character.is_ascii_control();
    }
    format!("a{character}").escape_debug().all(|escaped| escaped != '\\')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_consul_stores_unchanged_are_encoded() {
        assert_eq!(entry(b"a/\"b\"", b"blue").unwrap(), r#"{"key":"a/\"b\"","flags":0,"value":"Ymx1ZQ=="}"#);
        for good in ["a/", "a b", "a..b/.c", "100%", "a%2Fb", "a?b#c\\d", "größe", "e\u{301}", "鍵"] {
            assert!(entry(good.as_bytes(), b"").is_ok(), "{good:?}");
        }
        for bad in ["/a", "a//b", "a/./b", "a/..", "..%2Fa", " a", "a ", "a\tb", "a\u{a0}b", "a\u{200b}"] {
            assert!(entry(bad.as_bytes(), b"").is_err(), "{bad:?}");
        }
        assert_eq!(entry(b"\xff", b""), Err("is not valid UTF-8"));
    }
}
