//! A [`Key`] is one row of the schema, and a [`Table`] groups the keys under one header.

use super::value::{Kind, Value};
use crate::System;

/// A key of a TOML table that describes a `T`.
pub(crate) struct Key<T> {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// Returns `None` if the key is unset or does not apply.
    pub(crate) get: fn(&T) -> Option<Value>,
    /// Returns `None` if the value does not fit the field.
    pub(crate) set: fn(&mut T, Value) -> Option<()>,
    pub(crate) description: &'static str,
    pub(crate) presence: Presence,
    /// Whether validation rejects zero. Applies to timeouts and limits.
    pub(crate) is_nonzero: bool,
    /// Whether [`System::settings`] lists the key before the others of its table.
    pub(crate) is_listed_first: bool,
    /// Whether [`System::settings`] omits the default value, unless the system is a node list.
    pub(crate) is_for_node_list: bool,
}

/// When a key appears in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The writer omits the default value.
    Optional,
    /// The reader accepts a file without the key, but the writer never omits it.
    AlwaysWritten,
    /// The reader reports a missing key.
    Required,
}

/// A table that occurs once in a file.
pub(crate) struct Table {
    pub(crate) name: &'static str,
    pub(crate) keys: &'static [Key<System>],
    pub(crate) subtables: &'static [Table],
    /// A key that cannot be combined with any other key of the table.
    pub(crate) exclusive_key: Option<&'static str>,
}

/// Creates a [`Key`] from its name, its kind, either a field or a getter and a setter, and its description.
macro_rules! key {
    ($name:expr, $kind:expr, $owner:ident $(. $field:ident)+, $doc:literal) => {
        Key::<$owner>::new(
            $name,
            $kind,
            |owner| owner$(.$field)+.to_value(),
            |owner, value| Field::from_value(value).map(|value| owner$(.$field)+ = value),
            $doc,
        )
    };
    ($name:expr, $kind:expr, $get:expr, $set:expr, $doc:literal) => {
        Key::new($name, $kind, |owner| $get(owner).to_value(), |owner, value| Field::from_value(value).map(|value| $set(owner, value)), $doc)
    };
}
pub(super) use key;

impl<T> Key<T> {
    pub(super) const fn new(
        name: &'static str,
        kind: Kind,
        get: fn(&T) -> Option<Value>,
        set: fn(&mut T, Value) -> Option<()>,
        description: &'static str,
    ) -> Self {
        Self {
            name,
            kind,
            get,
            set,
            description,
            presence: Presence::Optional,
            is_nonzero: false,
            is_listed_first: false,
            is_for_node_list: false,
        }
    }

    pub(super) const fn always_written(self) -> Self {
        Self { presence: Presence::AlwaysWritten, ..self }
    }

    pub(super) const fn required(self) -> Self {
        Self { presence: Presence::Required, ..self }
    }

    pub(super) const fn nonzero(self) -> Self {
        Self { is_nonzero: true, ..self }
    }

    pub(super) const fn listed_first(self) -> Self {
        Self { is_listed_first: true, ..self }
    }

    pub(super) const fn for_node_list(self) -> Self {
        Self { is_for_node_list: true, ..self }
    }

    /// Returns whether the key is zero although it must not be.
    pub(crate) fn is_invalid_zero(&self, owner: &T) -> bool {
        self.is_nonzero && (self.get)(owner).is_some_and(|value| value.is_zero())
    }
}

impl Table {
    pub(super) const fn new(name: &'static str, keys: &'static [Key<System>]) -> Self {
        Self { name, keys, subtables: &[], exclusive_key: None }
    }

    /// Returns this table and its nested tables, each with its dotted path.
    pub(crate) fn flatten(&self) -> Vec<(String, &Self)> {
        let nested = self.subtables.iter().flat_map(Self::flatten).map(|(path, table)| (format!("{}.{path}", self.name), table));
        std::iter::once((self.name.to_owned(), self)).chain(nested).collect()
    }
}
