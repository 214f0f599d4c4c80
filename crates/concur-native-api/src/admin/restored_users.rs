//! `UserPolicy` adapts a snapshot's users to the running cluster. A restore never opens a protected namespace, and never brings back an
//! old password of the operator `root`.

use bytes::Bytes;
use concur_core::{Corrupt, GroupId};
use concur_directory::{Directory, RootHash};
use concur_kv::{AuthRevision, PortableAuth, PortableEntry};
use concur_kv_service::{ROOT, ROOT_REFERENCE};
use concur_replica::{machine_key, stored_key};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

pub(super) struct UserPolicy {
    pub(super) directory: Arc<Directory>,
    pub(super) replaces: Option<GroupId>,
    pub(super) is_cluster_protected: bool,
    /// Whether a new namespace may be open in a protected cluster.
    pub(super) keeps_open: bool,
}

/// The stored key that follows a store's users and roles.
pub(super) fn users_end_key() -> Bytes {
    stored_key(b"b")
}

impl UserPolicy {
    /// Rewrites the entries below [`users_end_key`].
    pub(super) fn apply(&self, entries: &mut BTreeMap<Bytes, Bytes>) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (mut is_enabled, mut auth_revision, mut root_hash) = (false, AuthRevision::FIRST, None);
        for (key, value) in entries.iter().filter_map(|(key, value)| Some((machine_key(key)?, value))) {
            match PortableEntry::read(&key, value)? {
                PortableEntry::Auth(PortableAuth::Summary { enabled, revision }) => (is_enabled, auth_revision) = (enabled, revision),
                PortableEntry::Auth(PortableAuth::User { name, password, .. }) if name == ROOT && !password.is_empty() => {
                    root_hash = Some(RootHash::new(&password, false))
                }
                _ => {}
            }
        }
        let replaced = self.replaces.and_then(|id| self.directory.namespaces.get(&id));
        if !self.is_cluster_protected {
            return if is_enabled {
                Err("the snapshot has auth enabled, but this cluster is open; run `concur auth enable` first".into())
            } else if replaced.is_some_and(|namespace| namespace.is_protected) {
                Err("the snapshot would open a protected namespace, because this cluster is open; run `concur auth enable` first".into())
            } else {
                Ok(())
            };
        }
        let needs_protection = !is_enabled && replaced.map_or(!self.keeps_open, |namespace| namespace.is_protected);
        let password = if self.directory.primary_namespace().is_some_and(|(id, _)| Some(id) == self.replaces) {
            let root = self.directory.operators.active(ROOT).ok_or("the directory does not list the operator `root` yet; retry")?;
            root.credential.password_hash.0.clone()
        } else if needs_protection || is_enabled && root_hash.is_some_and(|hash| self.directory.operators.has_had_root_hash(hash)) {
            Bytes::from_static(ROOT_REFERENCE)
        } else {
            return Ok(());
        };
        Ok(protect(entries, auth_revision, password)?)
    }
}

fn protect(entries: &mut BTreeMap<Bytes, Bytes>, revision: AuthRevision, password: Bytes) -> Result<(), Corrupt> {
    for entry in [
        PortableAuth::Summary { enabled: true, revision: AuthRevision(revision.0 + 1) },
        PortableAuth::Role { name: ROOT.into(), role: Default::default() },
        PortableAuth::User { name: ROOT.into(), no_password: password.is_empty(), password, roles: [ROOT.into()].into() },
    ] {
        let (key, value) = PortableEntry::Auth(entry).to_entry()?;
        entries.insert(stored_key(&key), value);
    }
    Ok(())
}
