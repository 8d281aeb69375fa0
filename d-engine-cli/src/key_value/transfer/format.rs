//! The formats of files with keys and values: JSON lines, and what `consul kv export` writes.

use std::fmt;
use std::io::{BufReader, Cursor, Read};

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use d_engine::text;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::error::Category;

use crate::common::input::from_hex;

/// With or without padding: both are common.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
const MARK: &[u8] = b"\xef\xbb\xbf";

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

/// One JSON object: `key` and `value` as text, or `key_base64` and `value_base64` for bytes that are none.
pub(super) fn line(key: &[u8], value: &[u8]) -> serde_json::Result<String> {
    #[derive(Serialize)]
    struct Line<'a> {
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        key_base64: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        value: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        value_base64: Option<String>,
    }
    let (key, value) = (in_json(key), in_json(value));
    serde_json::to_string(&Line { key: key.0, key_base64: key.1, value: value.0, value_base64: value.1 })
}

/// Text, or else base64.
fn in_json(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    std::str::from_utf8(bytes).map_or_else(|_| (None, Some(BASE64.encode(bytes))), |text| (Some(text), None))
}

/// One object of the array that consul reads and writes; `None`: consul has only keys that are text.
pub(super) fn consul_object(key: &[u8], value: &[u8]) -> Option<serde_json::Result<String>> {
    #[derive(Serialize)]
    struct Object<'a> {
        key: &'a str,
        flags: u64,
        value: String,
    }
    let key = std::str::from_utf8(key).ok()?;
    Some(serde_json::to_string(&Object { key, flags: 0, value: BASE64.encode(value) }))
}

/// Reads objects that follow each other, or arrays of them, in either format, and gives them to `accept` one by one.
///
/// # Errors
/// What is wrong, with the place, as `name:3:17: what`; also if `accept` refuses it.
pub(super) fn read(
    name: &str,
    mut input: impl Read,
    accept: &mut dyn FnMut(Pair) -> Result<(), String>,
) -> Result<(), String> {
    let mut beginning = Vec::new();
    let read = input.by_ref().take(MARK.len() as u64).read_to_end(&mut beginning);
    read.map_err(|error| format!("cannot read {name}: {error}"))?;
    if text::is_utf16(&beginning) {
        return Err(format!("{name} {}", text::UTF16));
    }
    let beginning = beginning.strip_prefix(MARK).unwrap_or(&beginning);
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(Cursor::new(beginning).chain(input)));
    let mut is_empty = true;
    while json.end().is_err() {
        Pairs(accept).deserialize(&mut json).map_err(|error| described(name, &error))?;
        is_empty = false;
    }
    // As a failed export leaves it. An export without keys is `[]` for consul.
    if is_empty { Err(format!("{name} is empty")) } else { Ok(()) }
}

fn described(name: &str, error: &serde_json::Error) -> String {
    let (line, column, text) = (error.line(), error.column(), error.to_string());
    let place = format!(" at line {line} column {column}");
    let what = text.strip_suffix(&place).unwrap_or(&text);
    let hint = match error.classify() {
        Category::Io => return format!("cannot read {name}: {text}"),
        Category::Eof => "; the file is truncated",
        Category::Syntax if what.contains("unicode") => {
            "; the file is not valid UTF-8. Convert it to UTF-8 and try again"
        }
        _ => "",
    };
    format!("{name}:{line}:{column}: {what}{hint}")
}

/// Takes an object, or an array of objects of any length.
struct Pairs<'a>(&'a mut dyn FnMut(Pair) -> Result<(), String>);

impl<'de> DeserializeSeed<'de> for Pairs<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Pairs<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"an object such as {"key":"colour","value":"blue"}"#)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        let object = Object::deserialize(MapAccessDeserializer::new(map))?;
        object.pair().and_then(self.0).map_err(A::Error::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(Pairs(&mut *self.0))?.is_some() {}
        Ok(())
    }
}

/// Any of the objects that are understood. The names with capitals are those of consul's HTTP interface.
#[derive(Deserialize)]
struct Object {
    #[serde(alias = "Key")]
    key: Option<String>,
    key_base64: Option<String>,
    key_hex: Option<String>,
    #[serde(alias = "Value")]
    value: Option<String>,
    value_base64: Option<String>,
    value_hex: Option<String>,
    /// Every object of consul has flags, whatever they are, and its value is in base64.
    #[serde(alias = "Flags", rename = "flags", default, deserialize_with = "is_present")]
    is_of_consul: bool,
    kvs: Option<IgnoredAny>,
}

impl Object {
    fn pair(self) -> Result<Pair, String> {
        if self.kvs.is_some() {
            let convert = "jq -c '.kvs[] | {key_base64: .key, value_base64: .value}'";
            return Err(format!("this is etcdctl output; convert it first: {convert}"));
        }
        let key = bytes("key", self.key, self.key_base64, self.key_hex)?;
        let value = match self.is_of_consul {
            true => bytes("value", None, Some(self.value.unwrap_or_default()), None)?,
            false => bytes("value", self.value, self.value_base64, self.value_hex)?,
        };
        Ok(Pair { key, value })
    }
}

fn is_present<'de, D: Deserializer<'de>>(any: D) -> Result<bool, D::Error> {
    IgnoredAny::deserialize(any).map(|_| true)
}

/// The one that is given.
fn bytes(name: &str, text: Option<String>, base64: Option<String>, hex: Option<String>) -> Result<Bytes, String> {
    match (text, base64, hex) {
        (Some(text), None, None) => Ok(text.into()),
        (None, Some(digits), None) => BASE64
            .decode(digits.trim())
            .map(Bytes::from)
            .map_err(|error| format!("the {name} is not valid base64: {}", error.to_string().trim_end_matches('.'))),
        (None, None, Some(digits)) => from_hex(digits.as_bytes())
            .map(Bytes::from)
            .ok_or_else(|| format!("invalid {name}_hex: expected an even number of hexadecimal digits")),
        (None, None, None) => Err(format!("the {name} is missing: expected \"{name}\" or \"{name}_base64\"")),
        _ => Err(format!("the {name} is specified more than once")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: impl AsRef<[u8]>) -> Result<Vec<(String, Vec<u8>)>, String> {
        let mut found = Vec::new();
        read("f", text.as_ref(), &mut |Pair { key, value }| {
            found.push((String::from_utf8_lossy(&key).into_owned(), value.to_vec()));
            Ok(())
        })?;
        Ok(found)
    }

    #[test]
    fn what_is_written_is_read_back_byte_by_byte() {
        let all: Vec<(&[u8], &[u8])> =
            vec![(b"k", b""), (b"a\nb\"\\", "größe\u{0}".as_bytes()), (b"\xff\0", b"\xfe"), (b"k2", &[b'v'; 100_000])];
        let lines: String = all.iter().map(|(key, value)| line(key, value).unwrap() + "\n").collect();
        assert!(lines.starts_with("{\"key\":\"k\",\"value\":\"\"}\n"), "{}", &lines[..50]);
        let mut found = Vec::new();
        let mut accept = |pair: Pair| {
            found.push(pair);
            Ok(())
        };
        read("f", lines.as_bytes(), &mut accept).unwrap();
        let expected: Vec<Pair> =
            all.iter().map(|(key, value)| Pair { key: key.to_vec().into(), value: value.to_vec().into() }).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn files_of_consul_are_read_whole_or_line_by_line() {
        let expected = vec![("a/b".to_owned(), b"blue".to_vec()), ("a/".to_owned(), vec![])];
        let (one, two) =
            (consul_object(b"a/b", b"blue").unwrap().unwrap(), consul_object(b"a/", b"").unwrap().unwrap());
        assert_eq!(one, r#"{"key":"a/b","flags":0,"value":"Ymx1ZQ=="}"#);
        assert_eq!(pairs(format!("[\r\n\t{one},\r\n\t{two}\r\n]\r\n")).unwrap(), expected);
        assert_eq!(pairs(format!("{one}\n{two}\n")).unwrap(), expected);
        let of_http =
            r#"[{"LockIndex":0,"Key":"a/b","Flags":0,"Value":"Ymx1ZQ=="},{"Key":"a/","Flags":null,"Value":null}]"#;
        assert_eq!(pairs(of_http).unwrap(), expected);
        assert!(consul_object(b"\xff", b"").is_none());
        assert_eq!(pairs("[]").unwrap(), []);
    }

    #[test]
    fn marks_line_ends_and_empty_lines_are_no_part_of_the_data() {
        assert!(pairs(" \r\n").unwrap_err().contains("is empty"));
        for text in ["\u{feff}{\"key\":\"a\",\"value\":\"1\"}\r\n\r\n", "\n\n  {\"key\": \"a\", \"value\": \"1\"}"] {
            assert!(pairs(text).unwrap().iter().all(|pair| *pair == ("a".to_owned(), b"1".to_vec())), "{text:?}");
        }
    }

    #[test]
    fn errors_name_the_place_and_the_cause() {
        let good = "{\"key\":\"a\",\"value\":\"1\"}\n";
        let cases: [(&[u8], &str); 10] = [
            (b"{\"key\":\"b\"}", "2:11: the value is missing"),
            (b"{\"value\":\"b\"}", "the key is missing: expected \"key\" or \"key_base64\""),
            (b"{\"key\":\"b\",\"value\":5}", "2:21: invalid type: integer `5`, expected a string"),
            (b"{\"key\":\"b\",\"value\":\"1", "the file is truncated"),
            (b"key,value", "2:1: expected value"),
            (b"\"text\"", "expected an object such as {\"key\":\"colour\",\"value\":\"blue\"}"),
            (b"{\"key\":\"b\",\"value_base64\":\"?\"}", "the value is not valid base64"),
            (b"{\"key\":\"b\",\"key_hex\":\"61\",\"value\":\"\"}", "the key is specified more than once"),
            (b"{\"key\":\"k\xe4se\",\"value\":\"\"}", "Convert it to UTF-8"),
            (b"{\"header\":{},\"kvs\":[{\"key\":\"YQ==\"}]}", "etcdctl"),
        ];
        for (bad, expected) in cases {
            let error = pairs([good.as_bytes(), bad].concat()).unwrap_err();
            assert!(error.contains(expected) && error.starts_with("f:2:"), "{error}");
        }
        let utf16: Vec<u8> = good.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(pairs([b"\xff\xfe", &utf16[..]].concat()).unwrap_err().contains("UTF-16"));
        assert!(pairs(utf16).unwrap_err().contains("UTF-16"));
    }
}
