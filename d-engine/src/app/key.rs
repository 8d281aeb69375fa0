//! The order-preserving encoding of a table's keys.

/// A key of a [`Table`](super::Table): an integer, `bool`, `String`, `Vec<u8>`, byte array, `()`, or a tuple of up to eight keys.
///
/// Encoded keys sort like the values. Integers are big-endian. A string at the end of a key is stored unchanged, so the row `alice` of the
/// table `accounts` is the key `app/NAME/accounts/alice`.
///
/// To use your own type as a key, delegate to the types of its fields:
///
/// ```
/// use d_engine::app::Key;
///
/// struct UserId(u64);
///
/// impl Key for UserId {
///     fn encode(&self, is_last: bool, out: &mut Vec<u8>) {
///         self.0.encode(is_last, out);
///     }
///     fn decode(is_last: bool, input: &mut &[u8]) -> Option<Self> {
///         u64::decode(is_last, input).map(Self)
///     }
/// }
/// ```
pub trait Key {
    /// Appends the key to `out`. Unless `is_last`, more parts follow, so the encoding must show where it ends.
    fn encode(&self, is_last: bool, out: &mut Vec<u8>);

    /// Removes a key from the start of `input`. Returns `None` if `input` does not start with one.
    fn decode(is_last: bool, input: &mut &[u8]) -> Option<Self>
    where
        Self: Sized;
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Key for $integer {
            fn encode(&self, _: bool, out: &mut Vec<u8>) {
                // Flipping the sign bit puts negative numbers first.
                out.extend_from_slice(&(self ^ Self::MIN).to_be_bytes());
            }

            fn decode(is_last: bool, input: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(Key::decode(is_last, input)?) ^ Self::MIN)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

impl Key for bool {
    fn encode(&self, _: bool, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn decode(is_last: bool, input: &mut &[u8]) -> Option<Self> {
        u8::decode(is_last, input).filter(|byte| *byte <= 1).map(|byte| byte == 1)
    }
}

impl<const N: usize> Key for [u8; N] {
    fn encode(&self, _: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn decode(_: bool, input: &mut &[u8]) -> Option<Self> {
        input.split_off(..N)?.try_into().ok()
    }
}

/// Before another part, a zero byte is written as `00 01`, and `00 00` marks the end.
impl Key for [u8] {
    fn encode(&self, is_last: bool, out: &mut Vec<u8>) {
        if is_last {
            return out.extend_from_slice(self);
        }
        for byte in self {
            out.push(*byte);
            out.extend((*byte == 0).then_some(1));
        }
        out.extend([0, 0]);
    }
}

impl Key for Vec<u8> {
    fn encode(&self, is_last: bool, out: &mut Vec<u8>) {
        self.as_slice().encode(is_last, out);
    }

    fn decode(is_last: bool, input: &mut &[u8]) -> Option<Self> {
        if is_last {
            return Some(std::mem::take(input).to_vec());
        }
        let mut bytes = Vec::new();
        loop {
            let byte = *input.split_off_first()?;
            if byte == 0 && !bool::decode(false, input)? {
                return Some(bytes);
            }
            bytes.push(byte);
        }
    }
}

impl Key for str {
    fn encode(&self, is_last: bool, out: &mut Vec<u8>) {
        self.as_bytes().encode(is_last, out);
    }
}

impl Key for String {
    fn encode(&self, is_last: bool, out: &mut Vec<u8>) {
        self.as_bytes().encode(is_last, out);
    }

    fn decode(is_last: bool, input: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Key::decode(is_last, input)?).ok()
    }
}

/// The key of a table that has a single row.
impl Key for () {
    fn encode(&self, _: bool, _: &mut Vec<u8>) {}

    fn decode(_: bool, _: &mut &[u8]) -> Option<Self> {
        Some(())
    }
}

macro_rules! tuple {
    ($($part:ident $index:tt),*; $last:ident $last_index:tt) => {
        impl<$($part: Key,)* $last: Key> Key for ($($part,)* $last,) {
            fn encode(&self, is_last: bool, out: &mut Vec<u8>) {
                $(self.$index.encode(false, out);)*
                self.$last_index.encode(is_last, out);
            }

            fn decode(is_last: bool, input: &mut &[u8]) -> Option<Self> {
                Some(($($part::decode(false, input)?,)* $last::decode(is_last, input)?,))
            }
        }
    };
}

tuple!(; A 0);
tuple!(A 0; B 1);
tuple!(A 0, B 1; C 2);
tuple!(A 0, B 1, C 2; D 3);
tuple!(A 0, B 1, C 2, D 3; E 4);
tuple!(A 0, B 1, C 2, D 3, E 4; F 5);
tuple!(A 0, B 1, C 2, D 3, E 4, F 5; G 6);
tuple!(A 0, B 1, C 2, D 3, E 4, F 5, G 6; H 7);

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(key: &impl Key) -> Vec<u8> {
        let mut bytes = Vec::new();
        key.encode(true, &mut bytes);
        bytes
    }

    fn check<K: Key + Ord + std::fmt::Debug>(mut make: impl FnMut(&mut fastrand::Rng) -> K) {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let (one, other) = (make(&mut rng), make(&mut rng));
            assert_eq!(encoded(&one).cmp(&encoded(&other)), one.cmp(&other), "{one:?} and {other:?}");
            assert_eq!(K::decode(true, &mut &encoded(&one)[..]), Some(one));
        }
    }

    fn bytes(rng: &mut fastrand::Rng) -> Vec<u8> {
        (0..rng.usize(..4)).map(|_| [0, 1, 2, 255][rng.usize(..4)]).collect()
    }

    #[test]
    fn encoded_keys_sort_like_their_values_and_decode_to_them() {
        check(|rng| rng.i64(..) >> rng.u32(..64));
        check(|rng| (rng.bool(), rng.i8(-2..2), rng.u128(..)));
        check(|rng| (bytes(rng), bytes(rng)));
        check(|rng| {
            ((rng.u8(..2), bytes(rng)), [rng.u8(..2); 2], (), String::from_utf8_lossy(&bytes(rng)).into_owned())
        });
    }

    #[test]
    fn the_stored_form_does_not_change() {
        let key = ("a\0".to_owned(), -2i16, 258u32, "z\0".to_owned());
        assert_eq!(encoded(&key), b"a\0\x01\0\0\x7f\xfe\0\0\x01\x02z\0");
    }
}
