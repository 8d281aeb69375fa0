//! Typed tables, and where their rows are stored.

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
        let mut rest = &location[self.name.len() + 1..];
        let key = K::decode(true, &mut rest).filter(|_| rest.is_empty());
        key.unwrap_or_else(|| mismatch(location, &format!("its key is not a valid {}", std::any::type_name::<K>())))
    }

    pub(super) fn value_at(location: &[u8], value: &[u8]) -> V {
        codec::decode(value).unwrap_or_else(|why| mismatch(location, &why))
    }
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
