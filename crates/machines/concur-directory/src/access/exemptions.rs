//! [`AccessExemptions`] keep an upgrade from locking clients out.
//!
//! Up to release 0.1.2, a protected cluster closed its other namespaces only on request. The namespaces of a cluster or a backup from that
//! time keep their clients until an operator decides otherwise. A later namespace never gets an exemption.

use crate::{Directory, keyspace_of_shard};
use concur_core::{GroupId, wire_struct};
use concur_proto::concur::admin::v1 as pb;
use std::collections::BTreeSet;

/// What a protected cluster still allows, because an earlier release did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize))]
pub struct AccessExemptions {
    /// The namespaces that count as [open](crate::NamespaceSettings::open) while they have no such setting.
    pub open_namespaces: BTreeSet<String>,
    /// The namespaces and keyspaces in which a certificate counts although its name lacks theirs.
    pub certificate_tenants: BTreeSet<String>,
}

impl AccessExemptions {
    /// The exemptions for these namespaces of an earlier release.
    pub fn for_namespaces(names: impl IntoIterator<Item = String>) -> Self {
        let open_namespaces = BTreeSet::from_iter(names);
        let certificate_tenants = open_namespaces.iter().map(|name| tenant_name(name).to_owned()).collect();
        Self { open_namespaces, certificate_tenants }
    }
}

/// The name with which a certificate's name must end to count in this namespace. The shards of a keyspace share theirs.
pub fn tenant_name(namespace: &str) -> &str {
    keyspace_of_shard(namespace).unwrap_or(namespace)
}

impl Directory {
    /// The namespaces that have the setting [`open`](crate::NamespaceSettings::open), each with its value.
    pub fn open_settings(&self) -> impl Iterator<Item = (GroupId, bool)> {
        self.namespaces.iter().filter_map(|(id, namespace)| Some((*id, namespace.spec.settings.open?)))
    }

    /// The exemptions with which the rules begin. `proposed` are those of a node that had them before the cluster had this directory.
    pub(super) fn first_exemptions(&self, proposed: AccessExemptions) -> AccessExemptions {
        let mut exemptions = if self.strict_access_grace_s > Some(0) {
            AccessExemptions::default()
        } else if self.operators.primary.is_enabled {
            AccessExemptions::for_namespaces(self.live_namespaces().map(|(_, namespace)| namespace.name.clone()))
        } else {
            proposed
        };
        for (_, namespace) in self.live_namespaces().filter(|(_, namespace)| namespace.is_protected) {
            exemptions.open_namespaces.remove(&namespace.name);
        }
        exemptions
    }

    /// Records whether a store has auth enabled. One that has is not open again if it is restored from a backup without.
    pub(crate) fn record_protection(&mut self, id: GroupId, is_protected: bool) -> Result<(), crate::DirectoryError> {
        self.live_namespace_mut(id)?.is_protected = is_protected;
        if let Some(exemptions) = self.access_exemptions.as_mut().filter(|_| is_protected) {
            exemptions.open_namespaces.remove(&self.namespaces[&id].name);
        }
        Ok(())
    }

    /// Keeps a later namespace of the same name from inheriting the exemptions.
    pub(crate) fn end_exemptions_of(&mut self, id: GroupId) {
        if let Some((exemptions, namespace)) = self.access_exemptions.as_mut().zip(self.namespaces.get(&id)) {
            exemptions.open_namespaces.remove(&namespace.name);
            exemptions.certificate_tenants.remove(&namespace.name);
        }
    }
}

impl From<AccessExemptions> for pb::AccessExemptions {
    fn from(AccessExemptions { open_namespaces, certificate_tenants }: AccessExemptions) -> Self {
        Self { open_namespaces: Vec::from_iter(open_namespaces), certificate_tenants: Vec::from_iter(certificate_tenants) }
    }
}

impl From<pb::AccessExemptions> for AccessExemptions {
    fn from(pb::AccessExemptions { open_namespaces, certificate_tenants }: pb::AccessExemptions) -> Self {
        Self { open_namespaces: BTreeSet::from_iter(open_namespaces), certificate_tenants: BTreeSet::from_iter(certificate_tenants) }
    }
}

wire_struct!(AccessExemptions { open_namespaces, certificate_tenants });
