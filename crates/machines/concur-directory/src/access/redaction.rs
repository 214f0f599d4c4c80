//! Removes from an [`AdminReply`] what its recipient may not see.

use crate::{AdminReply, AuditEntry, AuditEvent, BACKUP_ID_MIN, History, Lifecycle};
use concur_core::GroupId;

impl AdminReply {
    /// Removes the credentials. The initial commands of a new namespace may hold a password hash.
    pub fn remove_credentials(&mut self) {
        self.directory.operators = Default::default();
        for namespace in self.directory.namespaces.values_mut() {
            if let Lifecycle::Creating(commands) = &mut namespace.lifecycle {
                commands.clear();
            }
        }
    }

    /// Keeps only one namespace, and the nodes that may have its data. With `audit_index`, the reply has that page of its audit entries.
    pub fn restrict_to(&mut self, id: GroupId, audit_index: Option<u64>) {
        let Self {
            directory,
            directory_members,
            availability,
            plan,
            is_stale: _,
            configured_settings,
            outages,
            audit,
            feature_level: _,
            default_settings,
            is_node_list: _,
            wall_ms: _,
        } = self;
        let mut log = crate::AuditLog::default();
        let entries = audit_index.into_iter().flat_map(|_| directory.audit.entries_from(0));
        entries
            .filter(|entry| match entry.event {
                AuditEvent::RegionSet { .. } | AuditEvent::DirectoryRecovered { .. } => true,
                // An entry's number would mean another entry in this part of the log.
                AuditEvent::BackupRemoved { backup, .. } => backup >= BACKUP_ID_MIN || backup == crate::UNLISTED_BACKUPS_ID,
                _ => entry.namespace_id == id.0,
            })
            .for_each(|entry| log.push(entry));
        let name = directory.namespaces.get(&id).map(|namespace| namespace.name.clone()).unwrap_or_default();
        let is_last_page = audit_index.is_some_and(|index| index.saturating_add(log.page(index).entries.len() as u64) >= log.len() as u64);
        if is_last_page && History::replay(directory.audit.entries_from(0)).has_copies_outside(id) {
            let time_ms = log.entries_from(log.len().saturating_sub(1)).next().map_or(0, |last| last.time_ms);
            let event = AuditEvent::CopiesOmitted;
            log.push(AuditEntry { time_ms, operator: String::new(), namespace: name.clone(), namespace_id: id.0, event });
        }
        (*audit, directory.audit) = (log.page(audit_index.unwrap_or(0)), log);
        directory.successions.replaced_ids = directory.former_groups(&name).map(|(former, _)| former).collect();
        directory.successions.pending.retain(|_, succession| succession.predecessor == Some(id));
        directory.namespaces.retain(|other, _| *other == id || directory.successions.replaced_ids.contains(other));
        directory.erasures.retain(|_, erasure| erasure.group == id);
        directory.erasure_progress.retain(|other, _| *other == id);
        directory.keyspaces.retain(|keyspace, _| crate::keyspace_of_shard(&name) == Some(keyspace));
        directory.dropped_voters.clear();
        directory.removed_ids.clear();
        directory.restore_gaps.open.clear();
        directory.nodes.retain(|name, node| {
            node.unscrubbed_copies.retain(|other, _| *other == id);
            !node.unscrubbed_copies.is_empty()
                || directory.namespaces.values().any(|namespace| namespace.holders.contains_key(name))
                || directory.erasures.values().any(|erasure| erasure.awaited.contains_key(name))
        });
        let is_visible = |name: &String| directory.nodes.contains_key(name);
        directory_members.members.retain(|member| is_visible(&member.name));
        directory_members.removed_members.clear();
        availability.unreachable.retain(is_visible);
        availability.absent.retain(is_visible);
        *plan = Default::default();
        // The preferred leaders may name any node.
        default_settings.lead = None;
        configured_settings.retain(|other, _| *other == id);
        outages.retain(|other, _| *other == id);
    }
}
