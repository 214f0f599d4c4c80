//! A key's [`Kind`] says which TOML it accepts, and [`Field`] converts between the parsed [`Value`] and a Rust type.

use concur_base::Level;
use concur_decision::DecisionMaking;
use std::path::PathBuf;
use std::time::Duration;

/// The syntax of a key's value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Boolean,
    /// A non-negative integer.
    Count,
    /// A number of bytes, optionally as a string with a unit.
    Size,
    /// A string with a number and a unit.
    Duration,
    Text,
    /// A list of strings.
    Texts,
    /// A list of strings, or a single string.
    Names,
    /// A list of two strings.
    RegionPair,
    /// One of these words, ignoring case and separators.
    Keyword(&'static [&'static str]),
    /// The name or title of a registered strategy.
    Strategy,
    ReadLevel,
}

/// A parsed value. Keywords, strategies and read levels are text in their canonical spelling.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    Boolean(bool),
    Integer(u64),
    Duration(Duration),
    Text(String),
    Texts(Vec<String>),
}

/// A Rust type that a key can be stored in.
pub(crate) trait Field: Sized {
    /// Returns `None` if the field is unset.
    fn to_value(&self) -> Option<Value>;

    /// Returns `None` if the value does not fit the type.
    fn from_value(value: Value) -> Option<Self>;
}

/// Declares a [`Kind::Keyword`] constant for each enum, and implements [`Field`] for the enum.
macro_rules! keywords {
    ($($kind:ident: $enum:ident { $($word:literal => $variant:ident),+ })+) => {$(
        const $kind: Kind = Kind::Keyword(&[$($word),+]);

        impl Field for $enum {
            fn to_value(&self) -> Option<Value> {
                Some(Value::Text(match self { $(Self::$variant => $word),+ }.into()))
            }

            fn from_value(value: Value) -> Option<Self> {
                match String::from_value(value)?.as_str() {
                    $($word => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    )+};
}
pub(super) use keywords;

impl Kind {
    /// Describes the accepted values, for diagnostics.
    pub(crate) fn expected_syntax(self) -> &'static str {
        match self {
            Self::Boolean => "`true` or `false`, without quotation marks",
            Self::Count => "a non-negative integer, without quotation marks",
            Self::Size => "a size such as \"16 MiB\", or a number of bytes",
            Self::Duration => "a number with a unit, such as \"100 ms\" or \"2 s\"",
            Self::Text | Self::Keyword(_) | Self::Strategy | Self::ReadLevel => "a quoted string",
            Self::Texts | Self::Names => "a list of strings",
            Self::RegionPair => "a list of two region names",
        }
    }
}

impl Value {
    pub(super) fn is_zero(&self) -> bool {
        matches!(self, Self::Integer(0) | Self::Duration(Duration::ZERO))
    }
}

/// Implements [`Field`] for types that convert to and from the content of one variant.
macro_rules! convertible_fields {
    ($($type:ty => $variant:ident),+) => {$(
        impl Field for $type {
            fn to_value(&self) -> Option<Value> {
                self.to_owned().try_into().ok().map(Value::$variant)
            }

            fn from_value(value: Value) -> Option<Self> {
                let Value::$variant(content) = value else { return None };
                content.try_into().ok()
            }
        }
    )+};
}

convertible_fields!(bool => Boolean, u16 => Integer, u32 => Integer, u64 => Integer, usize => Integer);
convertible_fields!(Duration => Duration, String => Text, Vec<String> => Texts);

impl<F: Field> Field for Option<F> {
    fn to_value(&self) -> Option<Value> {
        self.as_ref()?.to_value()
    }

    fn from_value(value: Value) -> Option<Self> {
        F::from_value(value).map(Some)
    }
}

impl Field for PathBuf {
    fn to_value(&self) -> Option<Value> {
        Some(Value::Text(self.display().to_string()))
    }

    fn from_value(value: Value) -> Option<Self> {
        String::from_value(value).map(Self::from)
    }
}

impl Field for (String, String) {
    fn to_value(&self) -> Option<Value> {
        Some(Value::Texts(vec![self.0.clone(), self.1.clone()]))
    }

    fn from_value(value: Value) -> Option<Self> {
        <[String; 2]>::try_from(Vec::from_value(value)?).ok().map(Self::from)
    }
}

impl Field for DecisionMaking {
    fn to_value(&self) -> Option<Value> {
        Some(Value::Text(self.0.traits.name.into()))
    }

    fn from_value(value: Value) -> Option<Self> {
        let name = String::from_value(value)?;
        crate::find(&name).map(Self::from)
    }
}

impl Field for Level {
    fn to_value(&self) -> Option<Value> {
        Some(Value::Text(self.to_string()))
    }

    fn from_value(value: Value) -> Option<Self> {
        String::from_value(value)?.parse().ok()
    }
}
