//! A user's merged permissions: two sorted lists of disjoint key intervals, one for reads and one for writes.
//!
//! Adjacent permissions merge into one interval, so a range that several of them cover together is permitted, as in etcd.

use super::{Access, Permission};
use bytes::Bytes;
use std::sync::OnceLock;

/// A user's [`Grants`], built at the first check. Building them for all users of a role would multiply the role's size.
#[derive(Debug, Clone, Default)]
pub(super) struct GrantsCache(pub(super) OnceLock<Grants>);

/// The cache is derived state, so it does not distinguish users.
impl PartialEq for GrantsCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for GrantsCache {}

/// The key intervals that a user may read and write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Grants {
    readable_intervals: Vec<Interval>,
    writable_intervals: Vec<Interval>,
    /// An upper bound on the size of both lists.
    pub(super) size_bytes: usize,
}

/// A half-open interval of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Interval {
    start: Bytes,
    /// `None` if the interval is unbounded.
    end: Option<Bytes>,
}

impl Grants {
    pub(super) fn from_permissions<'p>(permissions: impl Iterator<Item = &'p Permission> + Clone) -> Self {
        let intervals_for = |kind: Access| {
            let matching_permissions =
                permissions.clone().filter(|permission| permission.access == kind || permission.access == Access::ReadWrite);
            merge_intervals(matching_permissions.map(|permission| Interval::new(&permission.key, &permission.range_end)).collect())
        };
        let size_bytes = 2 * permissions.clone().map(Permission::size_bytes).sum::<usize>();
        Self { readable_intervals: intervals_for(Access::Read), writable_intervals: intervals_for(Access::Write), size_bytes }
    }

    pub(super) fn can_read_any(&self) -> bool {
        !self.readable_intervals.is_empty()
    }

    pub(super) fn can_write_any(&self) -> bool {
        !self.writable_intervals.is_empty()
    }

    /// Whether all keys of a range may be read.
    pub(super) fn can_read(&self, key: &[u8], range_end: &[u8]) -> bool {
        is_covered(&self.readable_intervals, key, range_end)
    }

    /// Whether all keys of a range may be written.
    pub(super) fn can_write(&self, key: &[u8], range_end: &[u8]) -> bool {
        is_covered(&self.writable_intervals, key, range_end)
    }
}

/// Whether `key` and `range_end` form a valid range for a permission.
pub(super) fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == [0] || key < range_end)
}

impl Interval {
    fn new(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match &range_end[..] {
            [] => Some(successor(key)),
            [0] => None,
            _ => Some(range_end.clone()),
        };
        Self { start: key.clone(), end }
    }

    /// Whether the interval's end is at or above `end`. `None` is unbounded.
    fn extends_to(&self, end: Option<&[u8]>) -> bool {
        match (&self.end, end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(own_end), Some(end)) => &own_end[..] >= end,
        }
    }
}

/// The next key in byte order.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn merge_intervals(mut intervals: Vec<Interval>) -> Vec<Interval> {
    intervals.sort_by(|a, b| a.start.cmp(&b.start));
    let mut merged: Vec<Interval> = Vec::with_capacity(intervals.len());
    for interval in intervals {
        match merged.last_mut().filter(|last| last.extends_to(Some(&interval.start))) {
            Some(last) if last.extends_to(interval.end.as_deref()) => {}
            Some(last) => last.end = interval.end,
            None => merged.push(interval),
        }
    }
    merged
}

fn is_covered(intervals: &[Interval], key: &[u8], range_end: &[u8]) -> bool {
    let Some(interval) = intervals.partition_point(|interval| &interval.start[..] <= key).checked_sub(1).map(|i| &intervals[i]) else {
        return false;
    };
    let contains_key = interval.end.as_ref().is_none_or(|end| key < &end[..]);
    contains_key
        && match range_end {
            [] => true,
            [0] => interval.extends_to(None),
            end => interval.extends_to(Some(end)),
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grants(permissions: &[(Access, &'static str, &'static str)]) -> Grants {
        let to_permission = |&(access, key, end): &(Access, &'static str, &'static str)| Permission {
            access,
            key: Bytes::from_static(key.as_bytes()),
            range_end: Bytes::from_static(end.as_bytes()),
        };
        let permissions: Vec<Permission> = permissions.iter().map(to_permission).collect();
        Grants::from_permissions(permissions.iter())
    }

    #[test]
    fn grants_on_one_key_permit_no_range() {
        let grants = grants(&[(Access::Read, "k", "")]);
        for (key, end, is_allowed) in [
            ("k", "", true),
            ("k", "k\0", true),
            ("k", "\0", false),
            ("k", "l", false),
            ("j", "", false),
            ("k\0", "", false),
            ("j", "k\0", false),
        ] {
            assert_eq!(grants.can_read(key.as_bytes(), end.as_bytes()), is_allowed, "{key:?} {end:?}");
            assert!(!grants.can_write(key.as_bytes(), end.as_bytes()));
        }
    }

    #[test]
    fn grants_with_an_open_end_permit_all_later_keys() {
        let grants = grants(&[(Access::ReadWrite, "m", "\0")]);
        for (key, end, is_allowed) in [("m", "\0", true), ("z", "\0", true), ("n", "zz", true), ("l", "\0", false), ("l", "n", false)] {
            assert_eq!(grants.can_write(key.as_bytes(), end.as_bytes()), is_allowed, "{key:?} {end:?}");
        }
    }

    #[test]
    fn grants_merge_adjacent_ranges_but_not_gaps() {
        let grants = grants(&[(Access::Read, "c", "e"), (Access::Read, "a", "c"), (Access::Write, "e", "g"), (Access::Read, "f", "g")]);
        for (key, end, is_allowed) in [("a", "e", true), ("b", "d", true), ("a", "f", false), ("d", "g", false), ("f", "g", true)] {
            assert_eq!(grants.can_read(key.as_bytes(), end.as_bytes()), is_allowed, "{key:?} {end:?}");
        }
        assert!(grants.can_write(b"e", b"g"));
        let nested_grants = self::grants(&[(Access::Read, "a", "z"), (Access::Read, "b", "c"), (Access::Read, "d", "")]);
        assert!(nested_grants.can_read(b"a", b"z"), "nested intervals have no effect");
    }
}
