//! An [`IndexedRole`] holds a role's permissions as two sorted lists of disjoint key intervals, one for reads and one for writes.
//!
//! All users of a role share its lists. A merged copy for each user would take memory in proportion to users times permissions.
//!
//! A range is permitted if several permissions cover it together, as in etcd. Within a role, adjacent permissions merge into one interval.
//! Those of different roles are joined during a check, if no single role covers the range.

use super::{Access, Permission, Role};
use bytes::Bytes;
use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::OnceLock;

/// The access to keys that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyAccess {
    Read,
    Write,
}

/// A role, and the keys that it permits. Each list is built at the first check after a change.
#[derive(Debug, Default)]
pub(super) struct IndexedRole {
    role: Role,
    readable_intervals: OnceLock<Vec<Interval>>,
    writable_intervals: OnceLock<Vec<Interval>>,
}

/// A half-open interval of keys. Intervals are ordered by their starts first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Interval {
    start: Bytes,
    /// `None` if the interval is unbounded.
    end: Option<Bytes>,
}

impl IndexedRole {
    pub(super) fn new(role: Role) -> Self {
        Self { role, ..Self::default() }
    }

    pub(super) fn role(&self) -> &Role {
        &self.role
    }

    pub(super) fn permissions(&self) -> &[Permission] {
        &self.role.permissions
    }

    pub(super) fn permissions_mut(&mut self) -> &mut Vec<Permission> {
        self.readable_intervals.take();
        self.writable_intervals.take();
        &mut self.role.permissions
    }

    pub(super) fn permits_any_key(&self, access: KeyAccess) -> bool {
        !self.intervals(access).is_empty()
    }

    fn intervals(&self, access: KeyAccess) -> &[Interval] {
        let (intervals, kind) = match access {
            KeyAccess::Read => (&self.readable_intervals, Access::Read),
            KeyAccess::Write => (&self.writable_intervals, Access::Write),
        };
        intervals.get_or_init(|| {
            let matching = self.permissions().iter().filter(|permission| [kind, Access::ReadWrite].contains(&permission.access));
            merge_intervals(matching.map(|permission| Interval::new(&permission.key, &permission.range_end)).collect())
        })
    }
}

/// Whether the roles together permit all keys of a range.
pub(super) fn permits_range<'a>(
    roles: impl Iterator<Item = &'a IndexedRole> + Clone,
    access: KeyAccess,
    key: &[u8],
    range_end: &[u8],
) -> bool {
    if roles.clone().any(|role| is_covered(role.intervals(access), key, range_end)) {
        return true;
    }
    if range_end.is_empty() {
        return false;
    }

    // Join the roles' intervals in the order of their starts, up to the first gap. The heap holds what remains of each role's list.
    let from_key = |role: &'a IndexedRole| {
        let intervals = role.intervals(access);
        &intervals[intervals.partition_point(|interval| &interval.start[..] <= key).saturating_sub(1)..]
    };
    let mut remaining = BinaryHeap::from_iter(roles.filter_map(|role| from_key(role).split_first()).map(Reverse));
    let mut covered_end = key;
    while let Some(Reverse((interval, later))) = remaining.pop()
        && &interval.start[..] <= covered_end
    {
        let Some(end) = &interval.end else { return true };
        covered_end = covered_end.max(end);
        if range_end != [0] && covered_end > key && covered_end >= range_end {
            return true;
        }
        remaining.extend(later.split_first().map(Reverse));
    }
    false
}

/// Whether the roles permit each of the keys. The work grows with keys plus permissions, and never with keys times roles.
pub(super) fn permits_each_key<'a, 'k>(
    roles: impl Iterator<Item = &'a IndexedRole>,
    access: KeyAccess,
    mut keys: impl Iterator<Item = &'k [u8]>,
) -> bool {
    let lists = Vec::from_iter(roles.map(|role| role.intervals(access)));
    let interval_count: usize = lists.iter().map(|intervals| intervals.len()).sum();

    // Search every role's list, until that has cost as much as merging them would.
    let searched_key_count = interval_count / lists.len().max(1) + 1;
    let is_permitted = |key| lists.iter().any(|intervals| is_covered(intervals, key, &[]));
    if !keys.by_ref().take(searched_key_count).all(is_permitted) {
        return false;
    }

    let merged = LazyCell::new(|| merge_intervals(lists.concat()));
    keys.all(|key| is_covered(&merged, key, &[]))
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
    use crate::auth::{Auth, AuthCommand};

    fn role(permissions: &[(Access, &'static str, &'static str)]) -> IndexedRole {
        let to_permission = |&(access, key, end): &(Access, &'static str, &'static str)| Permission {
            access,
            key: Bytes::from_static(key.as_bytes()),
            range_end: Bytes::from_static(end.as_bytes()),
        };
        IndexedRole::new(Role { permissions: permissions.iter().map(to_permission).collect() })
    }

    #[test]
    fn grants_on_one_key_permit_no_range() {
        let role = role(&[(Access::Read, "k", "")]);
        for (key, end, is_allowed) in [
            ("k", "", true),
            ("k", "k\0", true),
            ("k", "\0", false),
            ("k", "l", false),
            ("j", "", false),
            ("k\0", "", false),
            ("j", "k\0", false),
        ] {
            assert_eq!(permits_range([&role].into_iter(), KeyAccess::Read, key.as_bytes(), end.as_bytes()), is_allowed, "{key:?} {end:?}");
            assert!(!permits_range([&role].into_iter(), KeyAccess::Write, key.as_bytes(), end.as_bytes()));
        }
    }

    #[test]
    fn grants_with_an_open_end_permit_all_later_keys() {
        let role = role(&[(Access::ReadWrite, "m", "\0")]);
        for (key, end, is_allowed) in [("m", "\0", true), ("z", "\0", true), ("n", "zz", true), ("l", "\0", false), ("l", "n", false)] {
            assert_eq!(permits_range([&role].into_iter(), KeyAccess::Write, key.as_bytes(), end.as_bytes()), is_allowed, "{key:?} {end:?}");
        }
    }

    #[test]
    fn grants_merge_adjacent_ranges_but_not_gaps() {
        let role = role(&[(Access::Read, "c", "e"), (Access::Read, "a", "c"), (Access::Write, "e", "g"), (Access::Read, "f", "g")]);
        for (key, end, is_allowed) in [("a", "e", true), ("b", "d", true), ("a", "f", false), ("d", "g", false), ("f", "g", true)] {
            assert_eq!(permits_range([&role].into_iter(), KeyAccess::Read, key.as_bytes(), end.as_bytes()), is_allowed, "{key:?} {end:?}");
        }
        assert!(permits_range([&role].into_iter(), KeyAccess::Write, b"e", b"g"));
        let nested_role = self::role(&[(Access::Read, "a", "z"), (Access::Read, "b", "c"), (Access::Read, "d", "")]);
        assert!(permits_range([&nested_role].into_iter(), KeyAccess::Read, b"a", b"z"), "nested intervals have no effect");
    }

    /// Every bound that the cases below use, in order. So the keys between two neighbours are all permitted, or none is.
    const KEYS: [&str; 7] = ["", "a", "a\0", "b", "b\0", "c", "c\0"];

    fn contains(start: &str, range_end: &str, key: &str) -> bool {
        match range_end {
            "" => key == start,
            "\0" => key >= start,
            _ => key >= start && key < range_end,
        }
    }

    #[test]
    fn checks_agree_with_a_model_however_permissions_are_split_into_roles() {
        // Files from etcd may also hold empty and inverted ranges.
        let ranges = Vec::from_iter(["a", "b", "c"].into_iter().flat_map(|key| ["", "\0", "a\0", "b", "c"].map(|end| (key, end))));
        for index in 0..ranges.len().pow(3) {
            let granted = [0, 1, 2].map(|digit| ranges[index / ranges.len().pow(digit) % ranges.len()]);
            let is_granted = |key: &str| granted.iter().any(|(start, end)| contains(start, end, key));
            let permissions = granted.map(|(key, end)| (Access::Read, key, end));

            for permissions_per_role in 1..=3 {
                let roles = Vec::from_iter(permissions.chunks(permissions_per_role).map(role));
                for key in ["", "a", "a\0", "b", "c"] {
                    for end in ["", "\0", "a", "a\0", "b", "b\0", "c"] {
                        let keys = KEYS.into_iter().filter(|other| *other == key || contains(key, end, other));
                        let expected = keys.clone().all(is_granted);
                        let actual = permits_range(roles.iter(), KeyAccess::Read, key.as_bytes(), end.as_bytes());
                        assert_eq!(actual, expected, "{key:?}..{end:?} under {roles:?}");
                        let actual = permits_each_key(roles.iter(), KeyAccess::Read, keys.map(str::as_bytes));
                        assert_eq!(actual, expected, "the keys in {key:?}..{end:?} under {roles:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn users_of_a_role_share_its_intervals_and_see_its_changes() {
        let mut auth = Auth::default();
        let grant = |key: &'static str| AuthCommand::RoleGrantPermission {
            name: "shared".into(),
            permission: Some(Permission { access: Access::Read, key: key.into(), range_end: Bytes::new() }),
        };
        auth.execute(&AuthCommand::RoleAdd { name: "shared".into() }).unwrap();
        auth.execute(&grant("a")).unwrap();
        for name in ["alice", "bob"] {
            auth.execute(&AuthCommand::UserAdd { name: name.into(), password: Bytes::new(), no_password: true }).unwrap();
            auth.execute(&AuthCommand::UserGrantRole { name: name.into(), role: "shared".into() }).unwrap();
        }
        fn intervals_of<'a>(auth: &'a Auth, name: &str) -> &'a [Interval] {
            auth.roles_of(&auth.users[name]).next().unwrap().intervals(KeyAccess::Read)
        }

        assert_eq!(intervals_of(&auth, "alice").len(), 1);
        auth.execute(&grant("b")).unwrap();
        assert_eq!(intervals_of(&auth, "alice").len(), 2);
        assert!(std::ptr::eq(intervals_of(&auth, "alice"), intervals_of(&auth, "bob")));
    }
}
