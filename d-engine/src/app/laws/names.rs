//! Finds the variants and fields that a value uses. In its encoding, they cannot be told from strings and map keys.

use std::collections::BTreeSet;
use std::fmt::Error;

use serde::ser::{self, Serialize};

/// Returns each variant and field, after the one that contains it: `Push` and `Push.payload`.
pub(super) fn of(value: &impl Serialize) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    // A value that cannot be serialized fails where it is encoded.
    let _ = value.serialize(Names { found: &mut found, parent: "" });
    found
}

struct Names<'a> {
    found: &'a mut BTreeSet<String>,
    parent: &'static str,
}

impl Names<'_> {
    fn enter(mut self, name: &'static str) -> Self {
        self.found.insert(if self.parent.is_empty() { name.to_owned() } else { format!("{}.{name}", self.parent) });
        self.parent = name;
        self
    }
}

/// Methods that record no name.
macro_rules! unnamed {
    ($this:ident => $result:expr, $output:ty: $($method:ident($($type:ty),*)),*) => {$(
        fn $method($this $(, _: $type)*) -> Result<$output, Error> {
            Ok($result)
        }
    )*};
}

type Name = &'static str;

impl ser::Serializer for Names<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    unnamed! { self => self, Self:
        serialize_seq(Option<usize>), serialize_map(Option<usize>), serialize_tuple(usize),
        serialize_tuple_struct(Name, usize), serialize_struct(Name, usize)
    }

    unnamed! { self => (), ():
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_bool(bool), serialize_f32(f32), serialize_f64(f64), serialize_char(char), serialize_str(&str),
        serialize_bytes(&[u8]), serialize_none(), serialize_unit(), serialize_unit_struct(Name)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<(), Error> {
        ().serialize(self.enter(variant))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.enter(variant))
    }

    fn serialize_tuple_variant(self, _: Name, _: u32, variant: Name, _: usize) -> Result<Self, Error> {
        Ok(self.enter(variant))
    }

    fn serialize_struct_variant(self, _: Name, _: u32, variant: Name, _: usize) -> Result<Self, Error> {
        Ok(self.enter(variant))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! compound {
    ($trait:ident: $($method:ident($($field:ident)?)),*) => {
        impl ser::$trait for Names<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($field: Name,)? value: &T) -> Result<(), Error> {
                value.serialize(Names { found: self.found, parent: self.parent }$(.enter($field))?)
            })*

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    };
}

compound!(SerializeSeq: serialize_element());
compound!(SerializeTuple: serialize_element());
compound!(SerializeTupleStruct: serialize_field());
compound!(SerializeTupleVariant: serialize_field());
compound!(SerializeMap: serialize_key(), serialize_value());
compound!(SerializeStruct: serialize_field(field));
compound!(SerializeStructVariant: serialize_field(field));
