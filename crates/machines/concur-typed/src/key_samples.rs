//! Sample keys record the order of a map's key type, which its stored keys do not.
//!
//! Variants and fields are stored by name, so a program that lists them in another order reads the same keys, but iterates differently. A
//! group therefore stores a sorted list of samples for each map, and a program that sorts them differently stops. The samples come from the
//! type's own `Deserialize`. A type that rejects made-up values, such as a date that is parsed from a string, has none.

use crate::encoding::{Encoded, decode, encode};
use serde::Serialize;
use serde::de::value::Error;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use std::collections::{BTreeSet, VecDeque};

const SAMPLES_MAX: usize = 256;
/// Ends a recursive type.
const CHOICES_MAX: usize = 128;
/// The first choices of a key are varied even if they have the same type.
const LEADING_CHOICES: usize = 8;

/// Encoded keys in ascending order.
pub(crate) type KeySamples = Vec<Encoded>;

pub(crate) fn generate<K: Ord + Serialize + DeserializeOwned>() -> KeySamples {
    // A type may panic at a made-up value.
    if !cfg!(panic = "unwind") {
        return KeySamples::new();
    }

    let mut keys = BTreeSet::new();
    keys.extend(make_up_values::<K>());

    // A type may order made-up keys inconsistently, and a program must not stop at its own samples.
    let samples = keys.iter().filter_map(|key| encode(key).ok().map(Encoded)).collect();
    if find_inversion::<K>(&samples).is_some() { KeySamples::new() } else { samples }
}

/// Builds the value that takes the first option of every choice. Then varies one choice of an earlier value at a time, until each option of
/// each type has been taken.
pub(crate) fn make_up_values<T: Serialize + DeserializeOwned>() -> Vec<T> {
    let mut values = Vec::new();
    let mut varied_types = BTreeSet::new();
    let mut plans = VecDeque::from([Vec::new()]);
    for _ in 0..SAMPLES_MAX {
        let Some(plan) = plans.pop_front() else { break };
        let mut sampler = Sampler { plan, choices: Vec::new() };
        // The round trip turns `Some(None)` into the value that would be stored.
        values.extend(T::deserialize(&mut sampler).ok().and_then(|value| decode::<T>(&encode(&value).ok()?).ok()));

        let Sampler { mut plan, choices } = sampler;
        for (type_name, option_count) in choices.into_iter().skip(plan.len()) {
            let is_leading_field = plan.len() < LEADING_CHOICES && plan.iter().all(|&option| option == 0);
            if varied_types.insert(type_name) || is_leading_field {
                plans.extend((1..option_count).map(|option| [&plan[..], &[option]].concat()));
            }
            plan.push(0);
        }
    }
    values
}

/// Two samples that are not ascending as `K`s. Variants that this program lacks are skipped.
pub(crate) fn find_inversion<K: Ord + DeserializeOwned>(samples: &KeySamples) -> Option<[&Encoded; 2]> {
    let keys: Vec<(K, &Encoded)> = samples.iter().filter_map(|sample| Some((sample.decode()?, sample))).collect();
    keys.windows(2).find(|pair| pair[0].0 >= pair[1].0).map(|pair| [pair[0].1, pair[1].1])
}

/// Makes up a value of any type.
struct Sampler {
    /// The options of the first choices. Later choices take their first option.
    plan: Vec<usize>,
    /// The type and the number of options of each choice so far.
    choices: Vec<(&'static str, usize)>,
}

impl Sampler {
    /// Chooses an option for the visitor `V`.
    fn choose<V, T: Copy>(&mut self, options: &[T]) -> Result<T, Error> {
        let index = self.plan.get(self.choices.len()).copied().unwrap_or(0);
        self.choices.push((std::any::type_name::<V>(), options.len()));
        let option = options.get(index).filter(|_| self.choices.len() < CHOICES_MAX);
        option.copied().ok_or_else(|| de::Error::custom("the type has no small value"))
    }
}

/// Defines methods that end in a visitor, from their other parameters and their bodies.
macro_rules! visit {
    ($self:ident, $visitor:ident: $($method:ident($($name:tt: $type:ty),*) => $body:expr,)*) => {$(
        fn $method<V: Visitor<'de>>($self, $($name: $type,)* $visitor: V) -> Result<V::Value, Error> {
            $body
        }
    )*};
}

type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;

    serde::forward_to_deserialize_any!(i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 map identifier ignored_any);

    visit! { self, visitor:
        deserialize_any() => visitor.visit_u8(self.choose::<V, _>(&[1, 2])?),
        deserialize_bool() => visitor.visit_bool(self.choose::<V, _>(&[false, true])?),
        deserialize_str() => visitor.visit_str(self.choose::<V, _>(&["1", "2"])?),
        deserialize_string() => self.deserialize_str(visitor),
        deserialize_char() => self.deserialize_str(visitor),
        // The length of a UUID.
        deserialize_bytes() => visitor.visit_bytes(&[self.choose::<V, _>(&[1, 2])?; 16]),
        deserialize_byte_buf() => self.deserialize_bytes(visitor),
        deserialize_option() => if self.choose::<V, _>(&[true, false])? { visitor.visit_none() } else { visitor.visit_some(self) },
        deserialize_unit() => visitor.visit_unit(),
        deserialize_unit_struct(_: &'static str) => visitor.visit_unit(),
        deserialize_newtype_struct(_: &'static str) => visitor.visit_newtype_struct(self),
        deserialize_seq() => visitor.visit_seq(Elements { count: self.choose::<V, _>(&[0, 1])?, sampler: self }),
        deserialize_tuple(count: usize) => visitor.visit_seq(Elements { count, sampler: self }),
        deserialize_tuple_struct(_: &'static str, count: usize) => self.deserialize_tuple(count, visitor),
        deserialize_struct(_: &'static str, fields: Names) => self.deserialize_tuple(fields.len(), visitor),
        deserialize_enum(_: &'static str, names: Names) => visitor.visit_enum(Variant(self.choose::<V, _>(names)?, self)),
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

struct Elements<'a> {
    count: usize,
    sampler: &'a mut Sampler,
}

impl<'de> de::SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(remaining) = self.count.checked_sub(1) else { return Ok(None) };
        self.count = remaining;
        seed.deserialize(&mut *self.sampler).map(Some)
    }
}

struct Variant<'a>(&'static str, &'a mut Sampler);

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self), Error> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.1)
    }

    visit! { self, visitor:
        tuple_variant(count: usize) => self.1.deserialize_tuple(count, visitor),
        struct_variant(fields: Names) => self.1.deserialize_tuple(fields.len(), visitor),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, serde::Deserialize)]
    enum Nested<T> {
        Deeper(Box<Self>),
        Leaf { id: [u8; 32], name: String, last: Option<T> },
    }

    #[test]
    fn samples_show_a_changed_order_deep_inside_a_key() {
        type Choice = Result<(), Option<()>>;
        let samples = generate::<Nested<Choice>>();
        assert!(find_inversion::<Nested<Choice>>(&samples).is_none());
        assert!(find_inversion::<Nested<std::cmp::Reverse<Choice>>>(&samples).is_some());
    }
}
