//! [`AccessRules`] tell frontends whether the cluster is closed, and [`NamespaceAccess`] what that means for one namespace.
//!
//! `concur-access` derives the rules from the primary namespace and the directory. The file `access-rules` repeats them, so a node that
//! restarts is closed before it has heard from either. A cluster without a directory has its exemptions only in that file.

use super::DirectoryHandle;
use super::access_lease::{AccessLease, AccessMode};
use crate::error::NodeError;
use crate::groups::group_table::GroupEntry;
use crate::records::contents::AccessRules;
use crate::records::files::ACCESS_RULES;
use concur_base::GroupId;
use concur_directory::tenant_name;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::PoisonError;

/// How many of a namespace's exempt certificates a node remembers for its status.
const NOTED_CERTIFICATES_MAX: usize = 16;

/// How a node admits clients to one namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NamespaceAccess {
    /// The node's mode.
    pub mode: AccessMode,
    /// The namespace's setting `open`.
    pub setting: Option<bool>,
    /// Whether it needs no login beyond its own authentication, by that setting or by an exemption.
    pub is_open: bool,
    /// Whether a certificate counts although its name lacks the tenant's, by an exemption.
    pub admits_any_certificate: bool,
}

/// Stores the rules in a data directory.
///
/// # Errors
///
/// Fails if the disk cannot be written.
pub fn store_access_rules(data_dir: &Path, rules: &AccessRules) -> Result<(), NodeError> {
    ACCESS_RULES.write(data_dir, rules)
}

impl DirectoryHandle {
    /// This node's present rules.
    pub fn access_rules(&self) -> AccessRules {
        self.0.access_lease.borrow().rules.clone()
    }

    /// Applies these rules, and the settings `open` in this node's copy of the directory.
    pub fn set_access_rules(&self, rules: AccessRules) {
        let open_settings: BTreeMap<GroupId, bool> = self.local_copy().iter().flat_map(|copy| copy.open_settings()).collect();
        self.0.access_lease.send_if_modified(|lease| {
            let is_change = lease.rules != rules || lease.open_settings != open_settings;
            lease.rules = rules;
            lease.open_settings = open_settings;
            is_change
        });
    }

    /// Stores rules in this node's data directory.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub async fn store_access_rules(&self, rules: AccessRules) -> Result<(), NodeError> {
        let data_dir = self.0.node.config.data_dir.clone();
        let task = tokio::task::spawn_blocking(move || store_access_rules(&data_dir, &rules));
        task.await.map_err(|error| crate::error::io("cannot store the access rules")(error.into()))?
    }

    /// How this node admits clients to a namespace other than the primary one.
    pub fn namespace_access(&self, group: &GroupEntry) -> NamespaceAccess {
        self.0.access_lease.borrow().namespace_access(group.id, &group.name, group.open_setting())
    }

    /// Returns the present [access](Self::namespace_access) to a namespace, and a future that completes when that changes. The opening of
    /// the cluster takes no right away, so it is no such change.
    pub fn follow_namespace_access(&self, group: &GroupEntry) -> (NamespaceAccess, impl Future<Output = ()> + use<>) {
        let id = group.id;
        let name = group.name.clone();
        let own_setting = group.open_setting();
        let access_under = move |lease: &AccessLease| lease.namespace_access(id, &name, own_setting);

        let access = access_under(&self.0.access_lease.borrow());
        let has_changed = move |lease: &AccessLease| lease.mode() != AccessMode::Compatible && access_under(lease) != access;
        (access, self.clone().wait_for_lease(has_changed))
    }

    /// Whether this node has yet to [note](Self::note_exempt_certificate) a certificate, and has room for it.
    pub fn would_note_certificate(&self, group: GroupId, name: &str) -> bool {
        let certificates = self.0.exempt_certificates.lock().unwrap_or_else(PoisonError::into_inner);
        certificates.get(&group).is_none_or(|names| names.len() < NOTED_CERTIFICATES_MAX && !names.contains(name))
    }

    /// Remembers that a certificate has used a namespace's exemption.
    pub fn note_exempt_certificate(&self, group: GroupId, name: &str) {
        self.0.exempt_certificates.lock().unwrap_or_else(PoisonError::into_inner).entry(group).or_default().insert(name.to_owned());
    }

    /// The certificates that have used a namespace's exemption since this node started.
    #[cfg(feature = "serve")]
    pub(crate) fn exempt_certificates(&self, group: GroupId) -> std::collections::BTreeSet<String> {
        self.0.exempt_certificates.lock().unwrap_or_else(PoisonError::into_inner).get(&group).cloned().unwrap_or_default()
    }
}

impl AccessLease {
    /// The directory's setting overrides `own_setting`, which the group has from the node's configuration or from an earlier copy.
    fn namespace_access(&self, id: GroupId, name: &str, own_setting: Option<bool>) -> NamespaceAccess {
        let exemptions = match &self.rules {
            AccessRules::Closed(exemptions) => Some(exemptions),
            AccessRules::EarlierRelease | AccessRules::Open => None,
        };
        let setting = self.open_settings.get(&id).copied().or(own_setting);
        NamespaceAccess {
            mode: self.mode(),
            setting,
            is_open: setting.unwrap_or_else(|| exemptions.is_some_and(|exemptions| exemptions.open_namespaces.contains(name))),
            admits_any_certificate: exemptions.is_some_and(|exemptions| exemptions.certificate_tenants.contains(tenant_name(name))),
        }
    }
}
