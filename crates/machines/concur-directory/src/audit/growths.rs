//! Follows keys through the growths of routes. A shard's *ancestors* are its parent, that one's parent, and so on.
//!
//! Shards are known by name here, because a recovery or a restore changes their ids.

use super::route_copies::route_of_shard;
use super::{Backup, History, NamespaceHistory, Origin};
use crate::keyspace_of_shard;
use concur_base::GroupId;
use std::collections::BTreeSet;

impl History {
    /// The backups of the shards from which a shard has grown, oldest first. All precede its erasures.
    pub fn backups_of_ancestors(&self, shard: &str) -> Vec<&Backup> {
        // A successor's list includes its predecessor's.
        let mut seen = BTreeSet::new();
        let mut backups = Vec::from_iter(self.ancestor_groups(shard).flat_map(|(_, ancestor)| &ancestor.backups));
        backups.retain(|backup| seen.insert(backup.id));
        backups.sort_by_key(|backup| backup.time_ms);
        backups
    }

    /// Records that a group gets its keys from its parent, and returns whether the two are that. A growth stays within one keyspace.
    pub(super) fn record_growth(&mut self, id: u64, source_id: u64) -> bool {
        let Some((child, parent)) = self.namespaces.get(&id).zip(self.namespaces.get(&source_id)) else { return false };
        let is_same_keyspace = keyspace_of_shard(&child.name).is_some_and(|name| keyspace_of_shard(&parent.name) == Some(name));
        let is_growth = is_same_keyspace && child.origin == Origin::Created && route_of_shard(&child.name) != route_of_shard(&parent.name);
        if is_growth {
            self.parents.insert(child.name.clone(), parent.name.clone());
        }
        is_growth
    }

    pub(super) fn ancestors_of(&self, shard: &str) -> impl Iterator<Item = &String> {
        // The limit ends a cycle in a forged log.
        std::iter::successors(self.parents.get(shard), |parent| self.parents.get(*parent)).take(self.parents.len())
    }

    pub(super) fn ancestor_groups(&self, shard: &str) -> impl Iterator<Item = (GroupId, &NamespaceHistory)> {
        let names = BTreeSet::from_iter(self.ancestors_of(shard));
        // A replay asks for every erasure, and most namespaces have no ancestor.
        let groups = (!names.is_empty()).then(|| self.groups()).into_iter().flatten();
        groups.filter(move |(_, namespace)| names.contains(&namespace.name))
    }

    /// Whether one of two shards is an ancestor of the other.
    pub(super) fn is_linked_by_growth(&self, one: &str, other: &str) -> bool {
        self.ancestors_of(one).any(|ancestor| ancestor == other) || self.ancestors_of(other).any(|ancestor| ancestor == one)
    }

    /// The children that were removed before their parent, because their growth was cancelled.
    pub(super) fn cancelled_children(&self, parent: &NamespaceHistory) -> impl Iterator<Item = &NamespaceHistory> {
        let parent_end_ms = parent.removed_ms.unwrap_or(u64::MAX);
        let children = self.namespaces.values().filter(|child| self.parents.get(&child.name) == Some(&parent.name));
        children.filter(move |child| child.removed_ms.is_some_and(|removed_ms| removed_ms < parent_end_ms))
    }
}
