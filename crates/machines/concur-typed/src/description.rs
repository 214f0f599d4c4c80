//! Describes MessagePack values for messages, without the application's types.

use crate::collections::{EVENTS_TAG, OUTBOX_TAG, TIMERS_TAG};
use crate::versions::INTERNAL_MARKER;
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// Describes an encoded value, much as JSON would.
pub fn describe_value(value: &[u8]) -> String {
    UntypedValue::decode(value).to_string()
}

/// Describes a reply or an answer, without the `Ok` that tells it from a rejection.
pub fn describe_reply(reply: &[u8]) -> String {
    let reply = UntypedValue::decode(reply);
    if let UntypedValue::Map(entries) = &reply
        && let [(UntypedValue::Text(variant), value)] = &entries[..]
        && variant == "Ok"
    {
        return value.to_string();
    }
    reply.to_string()
}

/// Describes the key of a stored entry, such as `jobs[7]`.
pub fn describe_stored_key(stored_key: &[u8]) -> String {
    match split_stored_key(stored_key) {
        ([], name) => name.escape_ascii().to_string(),
        (name, [INTERNAL_MARKER, tag, _, key @ ..]) => {
            let kind = match *tag {
                TIMERS_TAG => "timers",
                EVENTS_TAG => "events",
                OUTBOX_TAG => "outbox",
                _ => "collection",
            };
            format!("{}[{}] of the {kind}", String::from_utf8_lossy(name), describe_stored_value(stored_key, key))
        }
        (name, key) => format!("{}[{}]", String::from_utf8_lossy(name), UntypedValue::decode(key)),
    }
}

/// Describes the value of a stored entry.
pub fn describe_stored_value(stored_key: &[u8], value: &[u8]) -> String {
    let value = UntypedValue::decode(value);
    match split_stored_key(stored_key) {
        (_, [INTERNAL_MARKER, TIMERS_TAG, ..]) => value.decode_nested().to_string(),
        _ => value.to_string(),
    }
}

/// The name of the collection, which is empty for Concur's own entries, and the rest.
fn split_stored_key(stored_key: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = stored_key.splitn(2, |byte| *byte == 0);
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// A decoded value. A struct is a map from its fields' names, and a variant with data is a map with one entry.
enum UntypedValue {
    /// `None` or `()`.
    Nil,
    /// A number or a boolean, as it is printed.
    Scalar(String),
    /// A string, or a variant without data.
    Text(String),
    /// A byte string.
    Binary(Vec<u8>),
    /// A sequence or a tuple.
    List(Vec<Self>),
    /// The entries of a map, in their encoded order.
    Map(Vec<(Self, Self)>),
}

impl UntypedValue {
    /// Decodes one value. Any other bytes become [`Binary`](Self::Binary).
    fn decode(bytes: &[u8]) -> Self {
        let mut rest = bytes;
        let result = Self::deserialize(&mut rmp_serde::Deserializer::new(&mut rest));
        match result {
            Ok(value) if rest.is_empty() => value,
            _ => Self::Binary(bytes.to_vec()),
        }
    }

    /// Decodes the byte strings inside, because timers store their keys and commands in encoded form.
    fn decode_nested(self) -> Self {
        match self {
            Self::Binary(bytes) => Self::decode(&bytes),
            Self::List(items) => Self::List(items.into_iter().map(Self::decode_nested).collect()),
            Self::Map(entries) => Self::Map(entries.into_iter().map(|(key, value)| (key, value.decode_nested())).collect()),
            _ => self,
        }
    }
}

impl fmt::Display for UntypedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("null"),
            Self::Scalar(scalar) => f.write_str(scalar),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Binary(bytes) => write!(f, "b\"{}\"", bytes.escape_ascii()),
            Self::List(items) => {
                let items: Vec<_> = items.iter().map(Self::to_string).collect();
                write!(f, "[{}]", items.join(", "))
            }
            Self::Map(entries) => {
                let entries: Vec<_> = entries.iter().map(|(key, value)| format!("{key}: {value}")).collect();
                write!(f, "{{{}}}", entries.join(", "))
            }
        }
    }
}

impl<'de> Deserialize<'de> for UntypedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = UntypedValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a MessagePack value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Nil)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Scalar(value.to_string()))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Scalar(value.to_string()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Scalar(value.to_string()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Scalar(format!("{value:?}")))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Text(value.to_owned()))
    }

    fn visit_bytes<E: de::Error>(self, value: &[u8]) -> Result<UntypedValue, E> {
        Ok(UntypedValue::Binary(value.to_vec()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<UntypedValue, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = sequence.next_element()? {
            items.push(item);
        }
        Ok(UntypedValue::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<UntypedValue, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
        }
        Ok(UntypedValue::Map(entries))
    }
}
