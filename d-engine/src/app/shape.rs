//! Hashes a value as serde sees it, including the distinctions that MessagePack drops: `Some`, units, and the types of numbers.
//!
//! The items of a sequence or map are combined in any order, because two equal hash sets can iterate differently.

use std::fmt::Error;

use serde::ser::{self, Serialize};

/// Returns the hash, or `None` if the value cannot be serialized.
pub(super) fn of<T: Serialize + ?Sized>(value: &T) -> Option<u64> {
    value.serialize(Shape(0)).ok()
}

#[derive(Clone, Copy)]
struct Shape(u64);

impl Shape {
    fn mix(self, word: u64) -> Self {
        let mixed = (self.0.rotate_left(23) ^ word).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self(mixed ^ (mixed >> 29))
    }

    fn with(self, bytes: impl AsRef<[u8]>) -> Self {
        let bytes = bytes.as_ref();
        let (words, rest) = bytes.as_chunks();
        let rest = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        words.iter().fold(self.mix(bytes.len() as u64).mix(rest), |shape, word| shape.mix(u64::from_le_bytes(*word)))
    }

    fn items(self) -> Result<Items, Error> {
        Ok(Items { sum: self.0, key: 0 })
    }
}

macro_rules! numbers {
    ($($method:ident $number:ty),*) => {$(
        fn $method(self, number: $number) -> Result<u64, Error> {
            Ok(self.with(stringify!($number)).with(number.to_le_bytes()).0)
        }
    )*};
}

impl ser::Serializer for Shape {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Items;
    type SerializeMap = Items;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    numbers!(serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128, serialize_f32 f32);
    numbers!(serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_u128 u128, serialize_f64 f64);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> Result<u64, Error> {
        Ok(self.with("bool").mix(value.into()).0)
    }

    fn serialize_char(self, value: char) -> Result<u64, Error> {
        Ok(self.with("char").mix(value.into()).0)
    }

    fn serialize_str(self, value: &str) -> Result<u64, Error> {
        Ok(self.with("str").with(value).0)
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<u64, Error> {
        Ok(self.with("bytes").with(value).0)
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(self.with("none").0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        value.serialize(self.with("some"))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(self.with("unit").0)
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<u64, Error> {
        Ok(self.with(name).0)
    }

    fn serialize_unit_variant(self, name: &'static str, index: u32, _: &'static str) -> Result<u64, Error> {
        Ok(self.with(name).mix(index.into()).0)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Result<u64, Error> {
        value.serialize(self.with(name))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        value.serialize(self.with(name).mix(index.into()))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Items, Error> {
        self.with("seq").items()
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Items, Error> {
        self.with("map").items()
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self.with("tuple"))
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self.with(name))
    }

    fn serialize_tuple_variant(self, name: &'static str, index: u32, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self.with(name).mix(index.into()))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self.with(name))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self.with(name).mix(index.into()))
    }
}

macro_rules! fields {
    ($($kind:ident $method:ident $($name:ident)?),*) => {$(
        impl ser::$kind for Shape {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), Error> {
                self.0 = value.serialize(self.mix(0)$(.with($name))?)?;
                Ok(())
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.mix(1).0)
            }
        }
    )*};
}

fields!(SerializeTuple serialize_element, SerializeTupleStruct serialize_field, SerializeTupleVariant serialize_field);
fields!(SerializeStruct serialize_field name, SerializeStructVariant serialize_field name);

struct Items {
    sum: u64,
    /// The hash of a map's current key.
    key: u64,
}

impl ser::SerializeSeq for Items {
    type Ok = u64;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(value.serialize(Shape(self.key))?);
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(Shape(self.sum).mix(1).0)
    }
}

impl ser::SerializeMap for Items {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(Shape(0))?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        ser::SerializeSeq::serialize_element(self, value)
    }

    fn end(self) -> Result<u64, Error> {
        ser::SerializeSeq::end(self)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};
    use std::ffi::CString;
    use std::net::IpAddr;

    use fastrand::Rng;
    use serde::{Deserialize, Serialize};

    use crate::app::codec::{decode, encode, encode_exactly};

    /// Covers serde's data model, and its representations of enums.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Any {
        Unit,
        Signed(i8, i16, i32, i64),
        Unsigned((u8, u16, u32, u64)),
        Wide(i128, u128),
        Scalars { flag: bool, single: f32, double: f64, letter: char, text: String, bytes: CString },
        Units(Option<()>, Option<Marker>, Option<Newtype<()>>),
        Address(IpAddr),
        Set(HashSet<u8>),
        Nested(Option<Option<Box<Any>>>),
        List(Newtype<Vec<Any>>),
        Map(HashMap<(u8, bool), Any>),
        Pair(Box<Pair>),
        Internal(Box<Internal>),
        Adjacent(Box<Adjacent>),
        Untagged(Box<Untagged>),
        Flat(Box<Flat>),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Marker;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Newtype<T>(T);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Pair(Any, Any);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Internal {
        Only { value: Any },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type", content = "content")]
    enum Adjacent {
        Only(Any),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Short(u8),
        Long(u64),
        Other { value: Any },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flat {
        #[serde(skip_serializing_if = "String::is_empty")]
        without_default: String,
        #[serde(flatten)]
        rest: HashMap<String, Any>,
    }

    fn any(rng: &mut Rng, depth: u8) -> Any {
        let (number, [one, two, three]) = (rng.i64(..) >> rng.u8(..64), [(); 3].map(|()| rng.u8(..4) == 0));
        let (len, letter, kind) = (rng.u8(..4), rng.char(..), rng.u8(..if depth == 0 { 8 } else { 17 }));
        let mut inner = || any(rng, depth - 1);
        match kind {
            0 => Any::Unit,
            1 => Any::Signed(number as i8, number as i16, number as i32, number),
            2 => Any::Unsigned((number as u8, number as u16, number as u32, number as u64)),
            3 => Any::Wide(number.into(), number as u128),
            4 => {
                let (text, bytes) =
                    (letter.to_string().repeat(len.into()), CString::new(vec![0xff; len.into()]).unwrap());
                Any::Scalars {
                    flag: one,
                    single: 1.0 / number as f32,
                    double: 1.0 / number as f64,
                    letter,
                    text,
                    bytes,
                }
            }
            5 => Any::Units(one.then_some(()), two.then_some(Marker), three.then_some(Newtype(()))),
            6 => Any::Address([10, 0, 0, len].into()),
            7 => Any::Set((0..len * 4).collect()),
            8 => Any::Nested((!one).then(|| (!two).then(|| inner().into()))),
            9 => Any::List(Newtype((0..len).map(|_| inner()).collect())),
            10 => Any::Map((0..len).map(|key| ((key, one), inner())).collect()),
            11 => Any::Pair(Pair(inner(), inner()).into()),
            12 => Any::Internal(Internal::Only { value: inner() }.into()),
            13 => Any::Adjacent(Adjacent::Only(inner()).into()),
            14 => Any::Untagged(Untagged::Other { value: inner() }.into()),
            15 => Any::Untagged(if one { Untagged::Short(len) } else { Untagged::Long(number as u64) }.into()),
            _ => Any::Flat(
                Flat { without_default: "x".repeat(len.into()), rest: [(letter.into(), inner())].into() }.into(),
            ),
        }
    }

    #[test]
    fn a_value_is_refused_exactly_if_it_would_not_come_back_equal() {
        let mut refused = 0;
        for seed in 0..5000 {
            let value = any(&mut Rng::with_seed(seed), 4);
            let (plain, exact) = (encode(&value), encode_exactly(&value).ok());
            let survives = decode::<Any>(&plain).is_ok_and(|decoded| decoded == value);
            assert_eq!(exact, survives.then_some(plain), "seed {seed}: {value:?}");
            refused += u32::from(!survives);
        }
        assert!((250..2500).contains(&refused), "{refused}");
        assert!(encode_exactly(&(f32::NAN, -0.0f64)).is_ok());
    }
}
