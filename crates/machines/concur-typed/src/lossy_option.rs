//! Finds the values that MessagePack cannot represent. It encodes `Some(x)` as `x`, and both `None` and `()` as nil.

use serde::de::DeserializeOwned;
use serde::ser::{self, Serialize, Serializer};
use std::fmt::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Whether a value contains a `Some` that would be decoded as `None`.
pub fn has_lossy_option<T: Serialize + DeserializeOwned>(value: &T) -> bool {
    // A type may preserve it, as by omitting a field that is `None`. Other failures are left to the encoder and the decoder.
    let round_trip = || Some(count_nil_options(&rmp_serde::from_slice::<T>(&rmp_serde::to_vec_named(value).ok()?).ok()?));
    let count = count_nil_options(value);
    count > 0 && matches!(catch_unwind(AssertUnwindSafe(round_trip)), Ok(Some(remaining)) if remaining < count)
}

fn count_nil_options(value: &impl Serialize) -> usize {
    let mut finder = Finder { count: 0 };
    let _ = value.serialize(&mut finder);
    finder.count
}

/// A serialiser whose result is whether the value is encoded as nil.
struct Finder {
    /// The number of `Some`s that are.
    count: usize,
}

type Name = &'static str;

macro_rules! leaves {
    ($is_nil:literal: $($method:ident($($argument:ty),*))*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<bool, Error> {
            Ok($is_nil)
        })*
    };
}

macro_rules! containers {
    ($($state:ident: $method:ident($($argument:ty),*))*) => {$(
        type $state = Self;

        fn $method(self, $(_: $argument),*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

impl Serializer for &mut Finder {
    type Ok = bool;
    type Error = Error;

    leaves! { true: serialize_none() serialize_unit() }
    leaves! { false:
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_f32(f32) serialize_f64(f64) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }
    containers! {
        SerializeSeq: serialize_seq(Option<usize>)
        SerializeMap: serialize_map(Option<usize>)
        SerializeTuple: serialize_tuple(usize)
        SerializeTupleStruct: serialize_tuple_struct(Name, usize)
        SerializeTupleVariant: serialize_tuple_variant(Name, u32, Name, usize)
        SerializeStruct: serialize_struct(Name, usize)
        SerializeStructVariant: serialize_struct_variant(Name, u32, Name, usize)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<bool, Error> {
        value.serialize(&mut *self).inspect(|is_nil| self.count += usize::from(*is_nil))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<bool, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: Name, _: u32, _: Name, value: &T) -> Result<bool, Error> {
        value.serialize(self).map(|_| false)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! elements {
    ($state:ident: $($method:ident($($argument:ty)?))*) => {
        impl ser::$state for &mut Finder {
            type Ok = bool;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $argument,)? value: &T) -> Result<(), Error> {
                value.serialize(&mut **self).map(drop)
            })*

            leaves! { false: end() }
        }
    };
}

elements!(SerializeSeq: serialize_element());
elements!(SerializeMap: serialize_key() serialize_value());
elements!(SerializeTuple: serialize_element());
elements!(SerializeTupleStruct: serialize_field());
elements!(SerializeTupleVariant: serialize_field());
elements!(SerializeStruct: serialize_field(Name));
elements!(SerializeStructVariant: serialize_field(Name));
