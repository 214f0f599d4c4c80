//! Writes the audit log. Regions, rules and holders are recorded by comparing the directory before and after a command, so a new command
//! cannot forget them. Receipts and backups are recorded by their commands.

use super::{AuditEntry, AuditEvent, Author, HolderCause, Origin};
use crate::{Directory, Holder, Namespace, Region, RegionRule};
use concur_base::helpers::CollectMap;
use concur_base::{Epoch, GroupId};
use std::collections::BTreeMap;

/// The audited part of the directory, before a command.
pub(crate) struct AuditedState {
    /// The only namespace that the command can change, if there is one.
    scope: Option<GroupId>,
    regions: BTreeMap<String, Region>,
    node_regions: BTreeMap<String, String>,
    namespaces: BTreeMap<GroupId, AuditedNamespace>,
}

#[derive(Default)]
struct AuditedNamespace {
    rule: RegionRule,
    is_removed: bool,
    epoch: Epoch,
    history: Epoch,
    holders: BTreeMap<String, Holder>,
}

impl Directory {
    pub(crate) fn audited_state(&self, scope: Option<GroupId>) -> AuditedState {
        let audited = |namespace: &Namespace| AuditedNamespace {
            rule: namespace.spec.regions.clone(),
            is_removed: !namespace.is_live(),
            epoch: namespace.configuration.epoch,
            history: namespace.configuration.history,
            holders: namespace.holders.clone(),
        };
        let namespaces = self.ids_in(scope).into_iter().map(|id| (id, audited(&self.namespaces[&id]))).collect_map();
        let node_regions = self.nodes.iter().map(|(name, node)| (name.clone(), node.region.clone())).collect_map();
        AuditedState { scope, regions: self.regions.clone(), node_regions, namespaces }
    }

    /// Records how the directory differs from `before`.
    pub(crate) fn record_changes(&mut self, mut before: AuditedState, author: &Author) {
        for (name, region) in self.regions.iter().filter(|(name, region)| before.regions.get(*name) != Some(region)) {
            let event = AuditEvent::RegionSet { region: name.clone(), jurisdictions: region.jurisdictions.iter().cloned().collect() };
            self.audit.push(new_entry(author, GroupId(0), "", event));
        }
        for (name, node) in self.nodes.iter().filter(|(name, node)| before.node_regions.get(*name).is_some_and(|old| *old != node.region)) {
            let has_data =
                |(id, namespace): &(&GroupId, &Namespace)| namespace.holders.contains_key(name) || node.unscrubbed_copies.contains_key(id);
            for (&id, namespace) in self.namespaces.iter().filter(has_data).filter(|(id, _)| before.namespaces.contains_key(id)) {
                let event = AuditEvent::HolderLocated { node: name.clone(), region: node.region.clone() };
                self.audit.push(new_entry(author, id, &namespace.name, event));
            }
        }
        for id in self.ids_in(before.scope) {
            let (namespace, audited) = (&self.namespaces[&id], before.namespaces.remove(&id));
            let (name, reported_epoch) = (namespace.name.clone(), audited.as_ref().map_or(Epoch(0), |audited| audited.epoch));
            for event in self.namespace_events(namespace, audited) {
                self.record(author, id, &name, event.clone());
                if event == AuditEvent::NamespaceRemoved && !self.live_namespaces().any(|(_, other)| other.name == name) {
                    self.close_erasure_gap(&name, author);
                }
                if let AuditEvent::HolderAdded { node, .. } = event {
                    self.extend_erasures(id, &node, reported_epoch, author);
                }
            }
        }
    }

    pub(crate) fn record(&mut self, author: &Author, id: GroupId, name: &str, event: AuditEvent) {
        self.audit.push(new_entry(author, id, name, event));
    }

    pub(crate) fn holder_added(&self, node: &str, cause: HolderCause) -> AuditEvent {
        let region = self.nodes.get(node).map(|node| node.region.clone()).unwrap_or_default();
        AuditEvent::HolderAdded { node: node.to_owned(), region, cause }
    }

    fn ids_in(&self, scope: Option<GroupId>) -> Vec<GroupId> {
        match scope {
            Some(id) => Vec::from_iter(self.namespaces.contains_key(&id).then_some(id)),
            None => self.namespaces.keys().copied().collect(),
        }
    }

    fn namespace_events(&self, namespace: &Namespace, before: Option<AuditedNamespace>) -> Vec<AuditEvent> {
        let (mut events, history) = (Vec::new(), namespace.configuration.history);
        let is_adopted = before.is_none() && namespace.first_configuration.is_none();
        match &before {
            None if !is_adopted && history.0 == 0 => events.push(AuditEvent::NamespaceAdded { origin: Origin::Created }),
            None => events.push(AuditEvent::NamespaceAdded { origin: if history.0 > 0 { Origin::Restored } else { Origin::Adopted } }),
            Some(before) if before.history != history => events.push(AuditEvent::NamespaceRecovered),
            Some(_) => {}
        }
        let before = before.unwrap_or_default();
        if before.rule != namespace.spec.regions {
            events.push(AuditEvent::RuleSet { rule: namespace.spec.regions.clone() });
        }
        if !before.is_removed && !namespace.is_live() {
            events.push(AuditEvent::NamespaceRemoved);
        }
        for (node, holder) in &namespace.holders {
            let previous = before.holders.get(node).copied();
            let is_added = previous.is_none_or(|previous| holder.is_member() && !previous.is_member());
            if is_added {
                events.push(self.holder_added(node, if is_adopted { HolderCause::Existing } else { HolderCause::Placed }));
            }
            if !holder.is_member() && previous.is_none_or(Holder::is_member) {
                events.push(AuditEvent::HolderLeft { node: node.clone() });
            }
        }
        events
    }
}

fn new_entry(author: &Author, id: GroupId, name: &str, event: AuditEvent) -> AuditEntry {
    AuditEntry { time_ms: author.time_ms, operator: author.operator.clone(), namespace: name.to_owned(), namespace_id: id.0, event }
}
