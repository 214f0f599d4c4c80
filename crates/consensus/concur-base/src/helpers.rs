//! Small functions that Concur's crates share.

pub mod address;

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::fmt::Display;

/// Whether `check_invariant!` evaluates its condition.
pub const ARE_INVARIANTS_CHECKED: bool = cfg!(debug_assertions);

/// Like `debug_assert!`, for the crates that the dev profile builds without debug assertions. It follows the setting of this crate.
#[macro_export]
macro_rules! check_invariant {
    ($($arguments:tt)*) => {
        if $crate::helpers::ARE_INVARIANTS_CHECKED {
            assert!($($arguments)*);
        }
    };
}

/// Implements `Debug` for a public error as its message, because a `main` that returns an error prints its `Debug` form.
#[macro_export]
macro_rules! debug_as_display {
    ($error:ty) => {
        impl ::std::fmt::Debug for $error {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                ::std::fmt::Display::fmt(self, f)
            }
        }
    };
}

/// The text of an error of the Rust API: its message, and a line with its remedy.
pub fn with_remedy(message: impl Display, remedy: Option<crate::Remedy>) -> String {
    match remedy {
        Some(remedy) => format!("{message}\n  in Rust: {remedy}"),
        None => message.to_string(),
    }
}

/// The FNV-1a hash of no bytes.
pub const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;

/// The 64-bit FNV-1a hash. Stored ids and checksums derive from it, so it cannot change.
pub fn fnv1a(bytes: impl IntoIterator<Item: Borrow<u8>>) -> u64 {
    bytes.into_iter().fold(FNV_OFFSET_BASIS, |hash, byte| hash_byte(hash, byte.borrow()))
}

/// Continues an FNV-1a hash with a field's length and then its bytes.
pub fn hash_field(hash: u64, field: &[u8]) -> u64 {
    (field.len() as u64).to_le_bytes().iter().chain(field).fold(hash, hash_byte)
}

#[inline]
fn hash_byte(hash: u64, byte: &u8) -> u64 {
    (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
}

/// Frees spare capacity once a long queue has lost most of its items.
pub fn shrink_if_sparse<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() > 3 * queue.len() + 256 {
        // An allocator may shrink in place without reclaiming the difference.
        let mut smaller = VecDeque::with_capacity(queue.len());
        smaller.append(queue);
        *queue = smaller;
    }
}

/// Collects pairs into a `BTreeMap` by inserting them, to shorten the build.
///
/// `collect` sorts the pairs first, and the compiler emits a copy of the sort for each call. It remains the better choice for a large map,
/// which it builds faster and packs more densely.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Of several values for one key, the map keeps the last.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

/// The exclusive end of the range of keys with a prefix. As in etcd, a single zero byte ends an unbounded range.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|&byte| byte != u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}

/// An unsigned integer with thousands separators.
pub fn format_thousands(integer: impl Display) -> String {
    let digits = integer.to_string();
    digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect::<Vec<_>>().join(",")
}

/// A count with its noun: "1 replica", "3 replicas".
pub fn pluralise(count: usize, singular: &str) -> String {
    format!("{count} {singular}{}", if count == 1 { "" } else { "s" })
}

/// The message of an error's innermost source. The outer messages of transport errors are generic.
pub fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_stable() {
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
        assert_eq!(hash_field(FNV_OFFSET_BASIS, b"ab"), fnv1a(b"\x02\0\0\0\0\0\0\0ab"));
    }

    #[test]
    fn prefix_end_increments_the_last_byte_below_0xff() {
        assert_eq!([prefix_end(b"a"), prefix_end(b"a\xff"), prefix_end(b"\xff"), prefix_end(b"")], [b"b", b"b", b"\0", b"\0"]);
    }

    #[test]
    fn collect_map_keeps_the_last_value_of_a_key() {
        let pairs = [(2, "first"), (1, "only"), (2, "last")];
        assert_eq!(pairs.into_iter().collect_map(), BTreeMap::from([(1, "only"), (2, "last")]));
    }

    #[test]
    fn thousands_are_separated() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(format_thousands), ["0", "999", "1,000", "1,234,567"]);
    }
}
