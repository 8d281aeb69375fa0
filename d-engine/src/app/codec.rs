//! MessagePack with field names: the encoding of commands, results, rows and events.

use rmp_serde::decode::Error;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::shape;

/// The deepest nesting of arrays and maps in a command or a query.
const DEPTH_MAX: usize = 64;

const CUT_SHORT: &str = "it ends in the middle of a MessagePack value";

/// Encodes a value, or returns the error of its `Serialize` implementation.
pub(super) fn try_encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(64);
    match rmp_serde::encode::write_named(&mut bytes, value) {
        Ok(()) => Ok(bytes),
        Err(error) => Err(format!("cannot encode a value of type {}: {error}", std::any::type_name::<T>())),
    }
}

/// Encodes a value only if decoding it gives the same value back.
pub(super) fn encode_exactly<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, String> {
    let (bytes, name) = (try_encode(value)?, std::any::type_name::<T>());
    match decode::<T>(&bytes) {
        Ok(decoded) if shape::of(&decoded) == shape::of(value) => Ok(bytes),
        Ok(_) => Err(format!(
            "a value of type {name} would be read back as a different one; replace `Some(None)` and `Some(())` with an enum \
             or a bool, and check its untagged enums and skipped fields"
        )),
        Err(why) => Err(format!(
            "a value could not be read back ({why}); check its skipped fields, and note that serde's `tag`, `untagged` and \
             `flatten` cannot hold 128-bit numbers or types with a compact form, such as `IpAddr`"
        )),
    }
}

/// Encodes a value inside the state machine, which contains the panic and fails only the request.
pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    try_encode(value).unwrap_or_else(|why| panic!("{why}"))
}

/// Decodes a value, or returns why that failed.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|error| {
        let why = match error {
            Error::InvalidMarkerRead(_) | Error::InvalidDataRead(_) => CUT_SHORT.to_owned(),
            Error::TypeMismatch(_) => "a value has the wrong type".to_owned(),
            other => other.to_string(),
        };
        format!("not a valid {}: {why}", std::any::type_name::<T>())
    })
}

/// Decodes a command or a query, which any client may have encoded.
pub(super) fn decode_request<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    check_request(bytes)?;
    decode(bytes).map_err(|why| {
        let mut unread = bytes;
        let is_mistyped = match rmp_serde::from_read::<_, T>(&mut unread) {
            Err(Error::Syntax(text)) => text.starts_with("invalid "),
            decoded => decoded.is_err(),
        };
        let mut path = Vec::new();
        if is_mistyped && find_path(&mut { bytes }, unread.len(), &mut path).is_none() && !path.is_empty() {
            return format!("{why}, in the field {}", path.join("."));
        }
        why
    })
}

/// Skips one value. Returns `None` once only `unread` bytes are left, with the names of the enclosing fields in `path`.
fn find_path(bytes: &mut &[u8], unread: usize, path: &mut Vec<String>) -> Option<()> {
    let (is_map, depth) = (matches!(bytes.first()?, 0x80..=0x8f | 0xde | 0xdf), path.len());
    for child in 0..skip_head(bytes).filter(|_| bytes.len() > unread)? {
        if is_map && child % 2 == 0 {
            path.truncate(depth);
            path.extend(decode::<String>(bytes).map(|name| name.escape_debug().take(64).collect()));
        }
        find_path(bytes, unread, path)?;
    }
    path.truncate(depth);
    Some(())
}

/// Checks that `bytes` is exactly one value, nested at most [`DEPTH_MAX`] deep.
///
/// The decoder's own limit does not count enums, so a request of a recursive type could overflow the stack and abort the process.
fn check_request(mut bytes: &[u8]) -> Result<(), String> {
    // How many values are still to come at each open level.
    let mut left = [0u64; DEPTH_MAX + 1];
    let mut depth = 0;
    left[0] = 1;
    loop {
        while left[depth] == 0 {
            match depth.checked_sub(1) {
                Some(outer) => depth = outer,
                None if bytes.is_empty() => return Ok(()),
                None => return Err(format!("it is not one MessagePack value: {} more bytes follow", bytes.len())),
            }
        }
        left[depth] -= 1;
        let children = skip_head(&mut bytes).ok_or(CUT_SHORT)?;
        if children > 0 {
            depth += 1;
            *left.get_mut(depth).ok_or_else(|| format!("it is nested more than {DEPTH_MAX} levels deep"))? = children;
        }
    }
}

/// Skips a scalar or the header of an array or map, and returns the number of values inside it.
fn skip_head(bytes: &mut &[u8]) -> Option<u64> {
    let marker = *bytes.split_off_first()?;
    let mut length =
        |width: usize| Some(bytes.split_off(..width)?.iter().fold(0, |length, byte| length << 8 | u64::from(*byte)));
    let payload = match marker {
        0x80..=0x8f => return Some(2 * u64::from(marker & 0x0f)),
        0x90..=0x9f => return Some(u64::from(marker & 0x0f)),
        0xdc..=0xdd => return length(2 << (marker - 0xdc)),
        0xde..=0xdf => return Some(2 * length(2 << (marker - 0xde))?),
        0xa0..=0xbf => u64::from(marker & 0x1f),
        0xc4..=0xc6 => length(1 << (marker - 0xc4))?,
        0xc7..=0xc9 => length(1 << (marker - 0xc7))? + 1,
        0xca..=0xd3 => 1 << (marker & 3),
        0xd4..=0xd8 => (1 << (marker - 0xd4)) + 1,
        0xd9..=0xdb => length(1 << (marker - 0xd9))?,
        _ => 0,
    };
    bytes.split_off(..usize::try_from(payload).ok()?).map(|_| 0)
}

#[cfg(test)]
mod tests {
    use rmpv::Value;
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Filter {
        Named { name: String },
        Not(Box<Filter>),
    }

    #[test]
    fn the_encoding_names_variants_and_fields() {
        assert_eq!(encode(&Filter::Named { name: "a".into() }), b"\x81\xa5Named\x81\xa4name\xa1a");
    }

    #[test]
    fn every_kind_of_value_is_accepted_whole_and_rejected_if_cut_or_extended() {
        let mut values = vec![Value::Nil, true.into(), 1.5f32.into(), 1.5f64.into()];
        values.extend((0..64).flat_map(|bit| [Value::from(1u64 << bit), Value::from(-1i64 << bit)]));
        for len in [0, 1, 2, 4, 8, 15, 16, 32, 256, 65_536] {
            values.extend(["s".repeat(len).into(), vec![0xdc_u8; len].into(), Value::Ext(1, vec![0xdc; len])]);
            values.extend([Value::Array(vec![Value::Nil; len]), Value::Map(vec![(Value::Nil, Value::Nil); len])]);
        }
        for value in values {
            let mut bytes = Vec::new();
            rmpv::encode::write_value(&mut bytes, &value).unwrap();
            assert_eq!(check_request(&bytes), Ok(()), "marker {:#x}", bytes[0]);
            assert_eq!(check_request(&bytes[..bytes.len() - 1]).unwrap_err(), CUT_SHORT);
            bytes.push(0);
            assert!(check_request(&bytes).unwrap_err().contains("1 more bytes"));
        }
    }

    #[test]
    fn a_deeply_nested_enum_is_an_error_and_not_a_stack_overflow() {
        let nested = |levels| [b"\x81\xa3Not".repeat(levels), encode(&Filter::Named { name: "a".into() })].concat();
        assert!(decode_request::<Filter>(&nested(DEPTH_MAX - 2)).is_ok());
        assert!(decode_request::<Filter>(&nested(DEPTH_MAX - 1)).unwrap_err().contains("64 levels"));
        assert!(decode_request::<Filter>(&nested(200_000)).unwrap_err().contains("64 levels"));
    }
}
