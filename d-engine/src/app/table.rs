//! Typed tables, and where their rows are stored.

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;

use super::{Data, Key, codec};

/// A named, ordered map from `K` to `V`. Declare it as a constant, and pass it to the methods of [`View`](super::View) and
/// [`Context`](super::Context).
///
/// A table needs no creating: it is empty until a command writes to it.
pub struct Table<K, V> {
    name: &'static str,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: Key, V: Data> Table<K, V> {
    /// Declares a table. Each table of an application needs its own name.
    ///
    /// # Panics
    /// Panics unless `name` consists of ASCII letters, digits, `_` and `-`. In a constant, that is a compile error.
    pub const fn new(name: &'static str) -> Self {
        let mut rest = name.as_bytes();
        while let [b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'-', tail @ ..] = rest {
            rest = tail;
        }
        assert!(!name.is_empty() && rest.is_empty(), "a table's name must consist of ASCII letters, digits, _ and -");
        Self { name, types: PhantomData }
    }

    /// Returns the location of a row below the application's prefix. Unless `is_last`, `key` is only the first part of a key.
    pub(super) fn locate(self, key: &(impl Key + ?Sized), is_last: bool) -> Vec<u8> {
        let mut location = Vec::with_capacity(self.name.len() + 32);
        location.extend_from_slice(self.name.as_bytes());
        location.push(b'/');
        key.encode(is_last, &mut location);
        location
    }

    pub(super) fn key_at(self, location: &[u8]) -> K {
        Self::decode_key(&location[self.name.len() + 1..]).unwrap_or_else(|why| mismatch(location, &why))
    }

    fn decode_key(mut bytes: &[u8]) -> Result<K, String> {
        let key = K::decode(true, &mut bytes).filter(|_| bytes.is_empty());
        key.ok_or_else(|| format!("its key is not a valid {}", type_name::<K>()))
    }

    pub(super) fn schema(self) -> Schema {
        let check = |key: &[u8], value: &[u8]| Self::decode_key(key).and_then(|_| codec::decode::<V>(value)).map(drop);
        Schema { table: self.name, key: type_name::<K>(), value: type_name::<V>(), check }
    }

    pub(super) fn value_at(location: &[u8], value: &[u8]) -> V {
        codec::decode(value).unwrap_or_else(|why| mismatch(location, &why))
    }
}

/// A table with its types erased.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "testing"), expect(dead_code, reason = "only the laws read it"))]
pub(super) struct Schema {
    pub(super) table: &'static str,
    pub(super) key: &'static str,
    pub(super) value: &'static str,
    /// Decodes a row's key, without the table's name, and its value.
    pub(super) check: fn(&[u8], &[u8]) -> Result<(), String>,
}

/// Fails the request. Treating the row as absent would let the command overwrite it.
fn mismatch(location: &[u8], why: &str) -> ! {
    panic!(
        "cannot read the row {}: {why}; a table's types must be able to read the rows that earlier versions wrote",
        location.escape_ascii()
    )
}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Table<K, V> {}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Table").field(&self.name).finish()
    }
}
