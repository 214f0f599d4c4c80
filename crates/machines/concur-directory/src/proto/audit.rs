//! An [`AuditEntry`]. The conversion loses nothing, because auditors keep the hashes of exported entries.

use super::{name_list, pb, rule_from_proto, rule_to_proto};
use crate::{AuditEntry, AuditEvent, HolderCause, Origin, RegionRule};
use concur_base::Malformed;
use pb::audit_entry::{self, AnyEvent as Event, Cause};

impl From<AuditEntry> for pb::AuditEntry {
    fn from(AuditEntry { time_ms, operator, namespace, namespace_id, event }: AuditEntry) -> Self {
        let base = |event: Event| Self { time_ms, operator, namespace, namespace_id, event: event.into(), ..Self::default() };
        match event {
            AuditEvent::RegionSet { region, jurisdictions } => {
                Self { region: Some(region), jurisdictions: Some(name_list(jurisdictions)), ..base(Event::RegionSet) }
            }
            AuditEvent::NamespaceAdded { origin } => {
                let origin = match origin {
                    Origin::Created => audit_entry::Origin::Created,
                    Origin::Adopted => audit_entry::Origin::Adopted,
                    Origin::Restored => audit_entry::Origin::Restored,
                };
                Self { origin: Some(origin.into()), ..base(Event::NamespaceAdded) }
            }
            AuditEvent::RuleSet { rule: RegionRule::Regions(regions) } => {
                Self { regions: Some(name_list(regions)), ..base(Event::RuleSet) }
            }
            AuditEvent::RuleSet { rule } => Self { jurisdiction: rule_to_proto(rule).0, ..base(Event::RuleSet) },
            AuditEvent::HolderAdded { node, region, cause } => {
                let cause = match cause {
                    HolderCause::Placed => Cause::Placed,
                    HolderCause::Existing => Cause::Existing,
                    HolderCause::NewDisk => Cause::NewDisk,
                };
                Self { node: Some(node), region: Some(region), cause: Some(cause.into()), ..base(Event::HolderAdded) }
            }
            AuditEvent::HolderLocated { node, region } => Self { node: Some(node), region: Some(region), ..base(Event::HolderLocated) },
            AuditEvent::HolderLeft { node } => Self { node: Some(node), ..base(Event::HolderLeft) },
            AuditEvent::CopyDeleted { node } => Self { node: Some(node), ..base(Event::CopyDeleted) },
            AuditEvent::CopyScrubbed { node } => Self { node: Some(node), ..base(Event::CopyScrubbed) },
            AuditEvent::CopyLost { node } => Self { node: Some(node), ..base(Event::CopyLost) },
            AuditEvent::NamespaceReplaced { predecessor } => Self { predecessor_id: Some(predecessor), ..base(Event::NamespaceReplaced) },
            AuditEvent::FormerCopiesReleased => base(Event::FormerCopiesReleased),
            AuditEvent::CopiesOmitted => base(Event::CopiesOmitted),
            AuditEvent::NamespaceRecovered => base(Event::NamespaceRecovered),
            AuditEvent::NamespaceRemoved => base(Event::NamespaceRemoved),
            AuditEvent::BackupStarted { region } => Self { region: Some(region), ..base(Event::BackupStarted) },
            AuditEvent::BackupIdentified { backup, is_stale } => {
                Self { backup_id: Some(backup), is_stale: Some(is_stale), ..base(Event::BackupIdentified) }
            }
            AuditEvent::BackupRemoved { backup, is_statement } => {
                Self { backup_id: Some(backup), is_statement: Some(is_statement), ..base(Event::BackupRemoved) }
            }
            AuditEvent::RestoreCompared => base(Event::RestoreCompared),
            AuditEvent::RestoredFromListedBackup => base(Event::RestoredFromListedBackup),
            AuditEvent::NamespaceCopied { source, is_statement } => {
                Self { source_id: Some(source), is_statement: Some(is_statement), ..base(Event::NamespaceCopied) }
            }
            AuditEvent::ErasureRevived { erasure, revision, is_history_only } => Self {
                erasure_id: Some(erasure),
                revision: Some(revision),
                history_only: Some(is_history_only),
                ..base(Event::ErasureRevived)
            },
            AuditEvent::ErasuresUnknown { since_ms, revision } => {
                Self { since_ms: Some(since_ms), revision: Some(revision), ..base(Event::ErasuresUnknown) }
            }
            AuditEvent::ErasureRepeated { erasure, is_statement } => {
                Self { erasure_id: Some(erasure), is_statement: Some(is_statement), ..base(Event::ErasureRepeated) }
            }
            AuditEvent::ErasureGapClosed { is_accepted } => Self { is_accepted: Some(is_accepted), ..base(Event::ErasureGapClosed) },
            AuditEvent::BackupSaved { region } => Self { region: Some(region), ..base(Event::BackupSaved) },
            AuditEvent::KeysErased { erasure, key_count, revision } => {
                Self { erasure_id: Some(erasure), key_count: Some(key_count), revision: Some(revision), ..base(Event::KeysErased) }
            }
            AuditEvent::ErasureQueued { erasure, key_count, revision, deadline_ms, history_only, repeats, spared_count } => Self {
                erasure_id: Some(erasure),
                key_count: Some(key_count),
                revision: Some(revision),
                deadline_ms: Some(deadline_ms),
                history_only: Some(history_only),
                repeats: (repeats != 0).then_some(repeats),
                spared_count: Some(spared_count),
                ..base(Event::ErasureQueued)
            },
            AuditEvent::ErasuresPurged { erasure, scrub } => {
                Self { erasure_id: Some(erasure), scrub_id: Some(scrub), ..base(Event::ErasuresPurged) }
            }
            AuditEvent::ScrubOrdered { erasure, node } => Self { erasure_id: Some(erasure), node: Some(node), ..base(Event::ScrubOrdered) },
            AuditEvent::ScrubConfirmed { erasure, node } => {
                Self { erasure_id: Some(erasure), node: Some(node), ..base(Event::ScrubConfirmed) }
            }
            AuditEvent::ErasureUndone { erasure } => Self { erasure_id: Some(erasure), ..base(Event::ErasureUndone) },
            AuditEvent::ErasureCompleted { erasure } => Self { erasure_id: Some(erasure), ..base(Event::ErasureCompleted) },
            AuditEvent::OperatorSet { name, role } => {
                Self { operator_name: Some(name), operator_role: Some(role), ..base(Event::OperatorSet) }
            }
            AuditEvent::DirectoryRecovered { node } => Self { node: Some(node), ..base(Event::DirectoryRecovered) },
            AuditEvent::OperatorRemoved { name } => Self { operator_name: Some(name), ..base(Event::OperatorRemoved) },
            AuditEvent::DataAccessed { node } => Self { node: Some(node), ..base(Event::DataAccessed) },
        }
    }
}

impl TryFrom<pb::AuditEntry> for AuditEntry {
    type Error = Malformed;

    fn try_from(entry: pb::AuditEntry) -> Result<Self, Malformed> {
        Ok(Self {
            time_ms: entry.time_ms,
            operator: entry.operator.clone(),
            namespace: entry.namespace.clone(),
            namespace_id: entry.namespace_id,
            event: event_from_proto(entry).ok_or(Malformed { what: "an event of the audit log is unknown to this release" })?,
        })
    }
}

fn event_from_proto(entry: pb::AuditEntry) -> Option<AuditEvent> {
    Some(match Event::try_from(entry.event).ok()? {
        Event::RegionSet => AuditEvent::RegionSet { region: entry.region?, jurisdictions: entry.jurisdictions?.names },
        Event::NamespaceAdded => AuditEvent::NamespaceAdded {
            origin: match entry.origin?.try_into().ok()? {
                audit_entry::Origin::Created => Origin::Created,
                audit_entry::Origin::Adopted => Origin::Adopted,
                audit_entry::Origin::Restored => Origin::Restored,
            },
        },
        Event::RuleSet => AuditEvent::RuleSet {
            rule: match entry.regions {
                Some(regions) => RegionRule::Regions(regions.names),
                None => rule_from_proto(entry.jurisdiction, Vec::new()).ok()?,
            },
        },
        Event::HolderAdded => AuditEvent::HolderAdded {
            node: entry.node?,
            region: entry.region?,
            cause: match entry.cause?.try_into().ok()? {
                Cause::Placed => HolderCause::Placed,
                Cause::Existing => HolderCause::Existing,
                Cause::NewDisk => HolderCause::NewDisk,
            },
        },
        Event::HolderLocated => AuditEvent::HolderLocated { node: entry.node?, region: entry.region? },
        Event::HolderLeft => AuditEvent::HolderLeft { node: entry.node? },
        Event::CopyDeleted => AuditEvent::CopyDeleted { node: entry.node? },
        Event::CopyScrubbed => AuditEvent::CopyScrubbed { node: entry.node? },
        Event::CopyLost => AuditEvent::CopyLost { node: entry.node? },
        Event::NamespaceReplaced => AuditEvent::NamespaceReplaced { predecessor: entry.predecessor_id? },
        Event::FormerCopiesReleased => AuditEvent::FormerCopiesReleased,
        Event::CopiesOmitted => AuditEvent::CopiesOmitted,
        Event::NamespaceRecovered => AuditEvent::NamespaceRecovered,
        Event::NamespaceRemoved => AuditEvent::NamespaceRemoved,
        Event::BackupStarted => AuditEvent::BackupStarted { region: entry.region? },
        Event::BackupIdentified => AuditEvent::BackupIdentified { backup: entry.backup_id?, is_stale: entry.is_stale? },
        Event::BackupRemoved => AuditEvent::BackupRemoved { backup: entry.backup_id?, is_statement: entry.is_statement? },
        Event::NamespaceCopied => AuditEvent::NamespaceCopied { source: entry.source_id?, is_statement: entry.is_statement? },
        Event::RestoreCompared => AuditEvent::RestoreCompared,
        Event::RestoredFromListedBackup => AuditEvent::RestoredFromListedBackup,
        Event::ErasureRevived => {
            AuditEvent::ErasureRevived { erasure: entry.erasure_id?, revision: entry.revision?, is_history_only: entry.history_only? }
        }
        Event::ErasuresUnknown => AuditEvent::ErasuresUnknown { since_ms: entry.since_ms?, revision: entry.revision? },
        Event::ErasureRepeated => AuditEvent::ErasureRepeated { erasure: entry.erasure_id?, is_statement: entry.is_statement? },
        Event::ErasureGapClosed => AuditEvent::ErasureGapClosed { is_accepted: entry.is_accepted? },
        Event::BackupSaved => AuditEvent::BackupSaved { region: entry.region? },
        Event::KeysErased => AuditEvent::KeysErased { erasure: entry.erasure_id?, key_count: entry.key_count?, revision: entry.revision? },
        Event::ErasureQueued => AuditEvent::ErasureQueued {
            erasure: entry.erasure_id?,
            key_count: entry.key_count?,
            revision: entry.revision?,
            deadline_ms: entry.deadline_ms?,
            history_only: entry.history_only?,
            repeats: entry.repeats.unwrap_or(0),
            spared_count: entry.spared_count?,
        },
        Event::ErasuresPurged => AuditEvent::ErasuresPurged { erasure: entry.erasure_id?, scrub: entry.scrub_id? },
        Event::ScrubOrdered => AuditEvent::ScrubOrdered { erasure: entry.erasure_id?, node: entry.node? },
        Event::ScrubConfirmed => AuditEvent::ScrubConfirmed { erasure: entry.erasure_id?, node: entry.node? },
        Event::ErasureUndone => AuditEvent::ErasureUndone { erasure: entry.erasure_id? },
        Event::ErasureCompleted => AuditEvent::ErasureCompleted { erasure: entry.erasure_id? },
        Event::OperatorSet => AuditEvent::OperatorSet { name: entry.operator_name?, role: entry.operator_role? },
        Event::DirectoryRecovered => AuditEvent::DirectoryRecovered { node: entry.node? },
        Event::OperatorRemoved => AuditEvent::OperatorRemoved { name: entry.operator_name? },
        Event::DataAccessed => AuditEvent::DataAccessed { node: entry.node? },
        _ => return None,
    })
}
