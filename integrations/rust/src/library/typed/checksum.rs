//! Notices that JSON has changed an event, although events need not implement `PartialEq`.
//!
//! Comparing JSON would not do, because `None`, `Some(None)` and `Some(f64::NAN)` are all `null` there. A serde
//! [`Serializer`] sees the difference. [`Checksum`] is one that adds up the hashes of all values, fields and variants.
//! A sum has no order, so a `HashSet` or `HashMap` that was read back counts as unchanged.
//!
//! A field that is encrypted with a random nonce differs even from itself. For an event with such a field, only the
//! numbers of the values that JSON writes as `null` are compared.

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use serde::ser::{self, Serialize, Serializer};

/// Whether serde shows a difference between an event and what was read back from its JSON.
pub(super) fn has_changed<E: Serialize>(written: &E, read: &E) -> bool {
    let (Ok(expected), Ok(found)) = (Checksum::of(written), Checksum::of(read)) else {
        return true;
    };
    let is_repeatable = || Checksum::of(written).is_ok_and(|again| again.all == expected.all);
    found.nullable != expected.nullable || (found.all != expected.all && is_repeatable())
}

#[derive(Default)]
struct Checksum {
    all: u64,
    /// The sum for only the `Option`s and the floats that are not finite.
    nullable: u64,
}

impl Checksum {
    fn of(value: &impl Serialize) -> Result<Self, fmt::Error> {
        let mut checksum = Self::default();
        value.serialize(&mut checksum)?;
        Ok(checksum)
    }

    fn include(&mut self, kind: &str, content: impl Hash) -> &mut Self {
        self.all = self.all.wrapping_add(hash_of((kind, content)));
        self
    }

    fn include_nullable(&mut self, value: &str) -> &mut Self {
        self.nullable = self.nullable.wrapping_add(hash_of(value));
        self
    }
}

fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

/// Implements the methods for values that contain no others.
macro_rules! scalars {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        fn $method(self, $($argument: $type),*) -> fmt::Result {
            self.include(stringify!($method), ($($argument,)*));
            Ok(())
        }
    )*};
}

/// Implements the methods for values that wrap one other value.
macro_rules! wrappers {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $($argument: $type,)* value: &T) -> fmt::Result {
            value.serialize(self.include(stringify!($method), ($($argument,)*)))
        }
    )*};
}

/// Implements the methods that begin a value with several members.
macro_rules! compounds {
    ($($method:ident($($argument:ident: $type:ty),*) -> $compound:ident;)*) => {$(
        type $compound = Self;

        fn $method(self, $($argument: $type),*) -> Result<Self, fmt::Error> {
            Ok(self.include(stringify!($method), ($($argument,)*)))
        }
    )*};
}

/// Implements the trait that receives the members of a compound value.
macro_rules! members {
    ($compound:ident: $($method:ident($($field:ident)?)),*) => {
        impl ser::$compound for &mut Checksum {
            type Ok = ();
            type Error = fmt::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($field: &str,)? value: &T) -> fmt::Result {
                $(self.include("field", $field);)?
                value.serialize(&mut **self)
            })*

            fn end(self) -> fmt::Result {
                Ok(())
            }
        }
    };
}

impl Serializer for &mut Checksum {
    type Ok = ();
    type Error = fmt::Error;

    scalars! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_bytes(value: &[u8]);
        serialize_unit();
        serialize_unit_struct(name: &str);
        serialize_unit_variant(name: &str, index: u32, variant: &str);
    }

    wrappers! {
        serialize_newtype_struct(name: &str);
        serialize_newtype_variant(name: &str, index: u32, variant: &str);
    }

    compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: &str, len: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: &str, index: u32, variant: &str, len: usize) -> SerializeTupleVariant;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_struct(name: &str, len: usize) -> SerializeStruct;
        serialize_struct_variant(name: &str, index: u32, variant: &str, len: usize) -> SerializeStructVariant;
    }

    fn serialize_none(self) -> fmt::Result {
        self.include_nullable("None");
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> fmt::Result {
        value.serialize(self.include_nullable("Some"))
    }

    fn serialize_f32(self, value: f32) -> fmt::Result {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> fmt::Result {
        if value.is_finite() {
            self.include("float", value.to_bits());
        } else {
            // NaN has many bit patterns, but only one text.
            self.include_nullable(&value.to_string());
        }
        Ok(())
    }
}

members!(SerializeSeq: serialize_element());
members!(SerializeTuple: serialize_element());
members!(SerializeTupleStruct: serialize_field());
members!(SerializeTupleVariant: serialize_field());
members!(SerializeMap: serialize_key(), serialize_value());
members!(SerializeStruct: serialize_field(name));
members!(SerializeStructVariant: serialize_field(name));
