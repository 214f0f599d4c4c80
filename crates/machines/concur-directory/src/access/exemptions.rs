//! [`AccessExemptions`] keep an upgrade from locking clients out.
//!
//! Up to release 0.1.2, a protected cluster closed its other namespaces only on request. The namespaces of a cluster or a backup from that
//! time keep their clients until an operator decides otherwise. A later namespace never gets an exemption.

use crate::{Directory, keyspace_of_shard};
use concur_base::{GroupId, wire_struct};
use std::collections::BTreeSet;

/// What a protected cluster still allows, because an earlier release did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize))]
pub struct AccessExemptions {
    /// The namespaces that count as [open](crate::NamespaceSettings::open) until they get that setting.
    pub open_namespaces: BTreeSet<String>,
    /// The namespaces and keyspaces in which a certificate counts although its name lacks theirs, until they get that setting.
    pub certificate_tenants: BTreeSet<String>,
}

impl AccessExemptions {
    /// The exemptions for these namespaces of an earlier release.
    pub fn for_namespaces(names: impl IntoIterator<Item = String>) -> Self {
        let open_namespaces = BTreeSet::from_iter(names);
        let certificate_tenants = open_namespaces.iter().map(|name| tenant_name(name).to_owned()).collect();
        Self { open_namespaces, certificate_tenants }
    }

    /// Drops what a namespace does not use: both exemptions once it has the setting `open`, and the first once it has auth enabled.
    pub fn prune(&mut self, namespace: &str, open_setting: Option<bool>, has_auth: bool) {
        if open_setting.is_some() || has_auth {
            self.open_namespaces.remove(namespace);
        }
        if open_setting.is_some() {
            self.certificate_tenants.remove(tenant_name(namespace));
        }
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
        if self.strict_access_grace_s > Some(0) {
            AccessExemptions::default()
        } else if self.operators.primary.is_enabled {
            AccessExemptions::for_namespaces(self.live_namespaces().map(|(_, namespace)| namespace.name.clone()))
        } else {
            proposed
        }
    }

    /// Drops the exemptions that the namespaces no longer use, so that no later restore brings them back into effect.
    pub(crate) fn prune_exemptions(&mut self) {
        let Some(mut exemptions) = self.access_exemptions.take() else { return };
        for (_, namespace) in self.live_namespaces() {
            exemptions.prune(&namespace.name, namespace.spec.settings.open, namespace.is_protected);
        }
        self.access_exemptions = Some(exemptions);
    }

    /// Ends the exemptions of a name that is removed or newly used. An offline recovery drops namespaces without removing them.
    pub(crate) fn end_exemptions_of(&mut self, name: &str) {
        if let Some(exemptions) = &mut self.access_exemptions {
            exemptions.open_namespaces.remove(name);
            exemptions.certificate_tenants.remove(name);
        }
    }
}

wire_struct!(AccessExemptions { open_namespaces, certificate_tenants });
