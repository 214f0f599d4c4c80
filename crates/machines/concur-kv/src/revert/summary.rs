//! [`RevertSummary`] counts what a revert does with each key.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The number of keys that a summary names for each action.
const EXAMPLES_MAX: usize = 100;

/// What a revert does with a key that has selected changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RevertAction {
    /// It writes the key's earlier value.
    Restore,
    /// It deletes the key, which did not exist before.
    Delete,
    /// It keeps the key, whose latest change is not selected.
    KeepWrittenSince,
    /// It keeps the key, which has or had a lease.
    KeepLeased,
    /// It keeps the key, because an erasure has removed some of its versions.
    KeepErased,
    /// It keeps a change whose transaction has changes beyond the selected keys and times, or has lost some to an erasure. The
    /// transaction may also be too close to the start of the history to tell.
    KeepWiderTransaction,
    /// It keeps a change, because it keeps another one of the same transaction.
    KeepWithTransaction,
}

/// The keys of a revert, by action. A key counts twice if its latest changes are undone, and a transaction keeps an earlier one.
/// A key that already has its earlier value does not count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevertSummary {
    groups: BTreeMap<RevertAction, KeyGroup>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct KeyGroup {
    count: u64,
    examples: BTreeSet<Bytes>,
}

impl RevertSummary {
    /// The actions that apply to some key, in the order of their declaration.
    pub fn actions(&self) -> impl Iterator<Item = RevertAction> {
        self.groups.keys().copied()
    }

    /// The number of keys with this action.
    pub fn count(&self, action: RevertAction) -> u64 {
        self.groups.get(&action).map_or(0, |group| group.count)
    }

    /// The number of keys that are restored or deleted.
    pub fn write_count(&self) -> u64 {
        self.count(RevertAction::Restore) + self.count(RevertAction::Delete)
    }

    /// The first hundred keys with this action, in order.
    pub fn examples(&self, action: RevertAction) -> impl Iterator<Item = &Bytes> {
        self.groups.get(&action).into_iter().flat_map(|group| &group.examples)
    }

    /// Adds the summary of other keys.
    pub fn merge(&mut self, other: Self) {
        for (action, other_group) in other.groups {
            let group = self.groups.entry(action).or_default();
            group.count += other_group.count;
            for key in &other_group.examples {
                group.add_example(key);
            }
        }
    }

    pub(super) fn add(&mut self, action: RevertAction, key: &[u8]) {
        let group = self.groups.entry(action).or_default();
        group.count += 1;
        group.add_example(key);
    }
}

impl KeyGroup {
    fn add_example(&mut self, key: &[u8]) {
        if self.examples.len() == EXAMPLES_MAX && self.examples.last().is_some_and(|last| key >= &last[..]) {
            return;
        }
        // A slice would keep its whole page alive.
        self.examples.insert(Bytes::copy_from_slice(key));
        if self.examples.len() > EXAMPLES_MAX {
            self.examples.pop_last();
        }
    }
}
