//! Keeps track of where each namespace's keys have come from, and of the namespaces for which the log does not say.

use super::route_copies::route_of_shard;
use super::{CopyState, History, NamespaceHistory};
use concur_core::GroupId;
use std::collections::BTreeSet;

impl History {
    /// When a group, or one that it has replaced, was last restored from a backup of a namespace that the log does not name.
    pub fn unknown_source_ms(&self, id: GroupId) -> Option<u64> {
        let namespace = self.namespaces.get(&id.0)?;
        let predecessors = namespace.predecessors.iter().filter_map(|id| self.namespaces.get(id));
        predecessors.chain([namespace]).filter(|group| group.has_unknown_source).map(|group| group.added_ms).max()
    }

    /// Applies [`AuditEvent::NamespaceCopied`](super::AuditEvent::NamespaceCopied).
    pub(super) fn record_copy(&mut self, id: u64, source: u64, time_ms: u64, operator: &str) {
        if self.record_route_copy(id, source, time_ms, operator) {
            return;
        }

        let Some(namespace) = self.namespaces.get_mut(&id) else { return };
        if source == id {
            namespace.uncompared_restore_ms = None;
            namespace.has_unknown_source = false;
            return;
        }

        let mut group_ids = namespace.predecessors.clone();
        group_ids.push(id);
        for group_id in group_ids {
            let Some(group) = self.namespaces.get_mut(&group_id) else { continue };
            let was_unknown = std::mem::take(&mut group.has_unknown_source);
            if source != 0 && (was_unknown || group_id == id) {
                group.copied_from = Some(source);
            }
        }
    }

    /// Whether the entries of one group are too few to follow its receipts, because another group may still have its keys.
    pub(crate) fn has_copies_outside(&self, id: GroupId) -> bool {
        let Some(namespace) = self.namespaces.get(&id.0) else { return false };
        let mut others = self.namespaces.iter().filter(|(other_id, _)| **other_id != id.0);

        let receipts = BTreeSet::from_iter(namespace.erasures.iter().map(|receipt| receipt.id));
        let relatives = self.relatives_of(id.0);
        let may_have_keys = |(other_id, other): (&u64, &NamespaceHistory)| {
            let shares_receipt = other.erasures.iter().any(|receipt| receipts.contains(&receipt.id));
            shares_receipt || (relatives.contains(other_id) && !self.is_gone(other))
        };
        others.any(may_have_keys) || self.revivals.contains_key(&namespace.name)
    }

    /// The groups that restores, recoveries and copies may connect with this one, directly or through others.
    fn relatives_of(&self, id: u64) -> BTreeSet<u64> {
        let mut relatives = BTreeSet::from([id]);
        let mut pending = vec![id];

        while let Some(id) = pending.pop() {
            let namespace = &self.namespaces[&id];
            let routes = self.routes_sharing_keys(&namespace.name, u64::MAX);
            let is_source_of = |source: u64, copy: &NamespaceHistory| {
                copy.has_unknown_source || copy.copied_from.is_some_and(|from| GroupId(from).is_related_to(GroupId(source)))
            };

            for (&other_id, other) in &self.namespaces {
                let is_relative = other.name == namespace.name
                    || is_source_of(id, other)
                    || is_source_of(other_id, namespace)
                    || route_of_shard(&other.name).is_some_and(|route| routes.contains(route));
                if is_relative && relatives.insert(other_id) {
                    pending.push(other_id);
                }
            }
            if relatives.len() == self.namespaces.len() {
                break;
            }
        }
        relatives
    }

    /// Whether a group was removed, and is in no node's files and no backup.
    fn is_gone(&self, namespace: &NamespaceHistory) -> bool {
        namespace.removed_ms.is_some()
            && namespace.stays.iter().all(|period| period.state == CopyState::Scrubbed)
            && namespace.backups.iter().all(|backup| self.removed_backups.contains_key(&backup.id))
    }
}
