//! Constructors of the requests that a program writes by hand.

use crate::{Command, Compare, DeleteRange, KeyValue, Op, Put, RangeQuery, Relation, Revision, Target, Txn};
use bytes::Bytes;
use concur_base::helpers::prefix_end;

impl Txn {
    /// Begins a transaction whose conditions must all hold.
    pub fn when(conditions: impl IntoIterator<Item = Compare>) -> Self {
        Self { compare: conditions.into_iter().collect(), ..Self::default() }
    }

    /// Adds operations that run if the conditions hold: each a [`Put`], a [`DeleteRange`] or a [`RangeQuery`]. Call it again for
    /// operations of another type.
    #[must_use]
    pub fn then(mut self, operations: impl IntoIterator<Item = impl Into<Op>>) -> Self {
        self.success.extend(operations.into_iter().map(Into::into));
        self
    }

    /// Adds operations that run if a condition is false. A keyspace refuses them.
    #[must_use]
    pub fn otherwise(mut self, operations: impl IntoIterator<Item = impl Into<Op>>) -> Self {
        self.failure.extend(operations.into_iter().map(Into::into));
        self
    }
}

impl Compare {
    /// Holds if nobody has written or deleted the key since this version.
    pub fn unchanged(entry: &KeyValue) -> Self {
        Self::new(&entry.key, Relation::Equal, Target::Mod(entry.mod_revision))
    }

    /// Holds if the key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Self {
        Self::new(key, Relation::Equal, Target::Create(Revision(0)))
    }

    /// Holds if the key exists and has this value.
    pub fn value_is(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::new(key, Relation::Equal, Target::Value(copy(value)))
    }

    /// Any condition on one key.
    pub fn new(key: impl AsRef<[u8]>, relation: Relation, target: Target) -> Self {
        Self { key: copy(key), range_end: Bytes::new(), relation, target }
    }
}

impl Put {
    /// Writes a key, and ends its lease or its TTL. For a conditional write with a new TTL, use a client's transaction function.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self { key: copy(key), value: copy(value), ..Self::default() }
    }

    /// Keeps the key's lease or its expiry. The key must exist.
    #[must_use]
    pub fn keep_lease(self) -> Self {
        Self { ignore_lease: true, ..self }
    }
}

impl RangeQuery {
    /// Reads one key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::range(key, "")
    }

    /// Reads all keys with a prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let prefix = prefix.as_ref();
        // A single zero byte is both the smallest key and the end of an unbounded range.
        Self::range(if prefix.is_empty() { &[0] } else { prefix }, prefix_end(prefix))
    }

    /// Reads the keys from `start` to just before `end`. The end `"\0"` sets no bound.
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self { key: copy(start), range_end: copy(end), ..Self::default() }
    }
}

impl DeleteRange {
    /// Deletes one key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::range(key, "")
    }

    /// Deletes all keys with a prefix. A store refuses an empty prefix as an empty key.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::range(&prefix, prefix_end(prefix.as_ref()))
    }

    /// Deletes the keys from `start` to just before `end`. The end `"\0"` sets no bound.
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self { key: copy(start), range_end: copy(end), prev_kv: false }
    }
}

impl From<RangeQuery> for Op {
    fn from(query: RangeQuery) -> Self {
        Self::Range(query)
    }
}

macro_rules! impl_from_write {
    ($($write:ident),*) => {$(
        impl From<$write> for Op {
            fn from(write: $write) -> Self {
                Self::$write(write)
            }
        }

        impl From<$write> for Command {
            fn from(write: $write) -> Self {
                Self::$write(write)
            }
        }
    )*};
}

impl_from_write!(Put, DeleteRange, Txn);

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
