//! `UserPolicy` adapts a snapshot's users to the running cluster. A restore never opens a protected namespace, and never brings back a
//! revoked operator, or an operator's old password.

use bytes::Bytes;
use concur_core::{Corrupt, GroupId};
use concur_directory::{AuditEvent, Directory, RootHash};
use concur_kv::{AuthRevision, PortableAuth, PortableEntry};
use concur_kv_service::{ROOT, ROOT_REFERENCE};
use concur_replica::{machine_key, stored_key};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

pub(super) struct UserPolicy {
    pub(super) directory: Arc<Directory>,
    pub(super) replaces: Option<GroupId>,
    pub(super) is_replaced_protected: bool,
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
        if !self.is_cluster_protected {
            return if is_enabled {
                Err("the snapshot has auth enabled, but this cluster is open; run `concur auth enable` first".into())
            } else if self.is_replaced_protected {
                Err("the snapshot would open a protected namespace, because this cluster is open; run `concur auth enable` first".into())
            } else {
                Ok(())
            };
        }
        let needs_protection = !is_enabled && if self.replaces.is_some() { self.is_replaced_protected } else { !self.keeps_open };
        let password = if self.directory.primary_namespace().is_some_and(|(id, _)| Some(id) == self.replaces) {
            let root = self.directory.operators.active(ROOT).ok_or("the directory does not list the operator `root` yet; retry")?;
            self.update_administrators(entries)?;
            root.credential.password_hash.0.clone()
        } else if needs_protection || is_enabled && root_hash.is_some_and(|hash| self.directory.operators.has_had_root_hash(hash)) {
            Bytes::from_static(ROOT_REFERENCE)
        } else {
            return Ok(());
        };
        Ok(protect(entries, auth_revision, password)?)
    }

    /// The primary namespace's users with the `root` role are operators. Those that this cluster knows keep their present state.
    fn update_administrators(&self, entries: &mut BTreeMap<Bytes, Bytes>) -> Result<(), Corrupt> {
        let name_of = |event| if let AuditEvent::OperatorSet { name, .. } = event { Some(name) } else { None };
        let known: BTreeSet<String> = self.directory.audit.entries_from(0).filter_map(|entry| name_of(entry.event)).collect();
        for (key, value) in entries.iter_mut().filter_map(|(key, value)| Some((machine_key(key)?, value))) {
            if let PortableEntry::Auth(PortableAuth::User { name, mut password, mut roles, .. }) = PortableEntry::read(&key, value)?
                && roles.contains(ROOT)
                && known.contains(&name)
            {
                match self.directory.operators.active(&name).filter(|operator| operator.is_mirrored) {
                    Some(operator) => password = operator.credential.password_hash.0.clone(),
                    None => _ = roles.remove(ROOT),
                }
                *value = PortableEntry::Auth(PortableAuth::User { name, no_password: password.is_empty(), password, roles }).to_entry()?.1;
            }
        }
        Ok(())
    }
}

fn protect(entries: &mut BTreeMap<Bytes, Bytes>, revision: AuthRevision, password: Bytes) -> Result<(), Corrupt> {
    for entry in [
        PortableAuth::Summary { enabled: true, revision: AuthRevision(revision.0.saturating_add(1)) },
        PortableAuth::Role { name: ROOT.into(), role: Default::default() },
        PortableAuth::User { name: ROOT.into(), no_password: password.is_empty(), password, roles: [ROOT.into()].into() },
    ] {
        let (key, value) = PortableEntry::Auth(entry).to_entry()?;
        entries.insert(stored_key(&key), value);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The users of a store whose `root` has this hash; `None` is an open store.
    fn users(root_hash: Option<&'static [u8]>) -> BTreeMap<Bytes, Bytes> {
        let mut entries = BTreeMap::new();
        root_hash.into_iter().for_each(|hash| protect(&mut entries, AuthRevision::FIRST, hash.into()).unwrap());
        entries
    }

    #[test]
    fn restore_opens_no_namespace_and_protects_none_in_an_open_cluster() {
        let (own, reference) = (Some(&b"the tenant's hash"[..]), Some(ROOT_REFERENCE));
        for row @ (is_cluster_protected, replaced_protection, keeps_open, saved, expected) in [
            (false, None, false, None, Ok(None)),
            (false, Some(false), false, None, Ok(None)),
            (false, Some(true), true, None, Err(())),
            (false, None, false, own, Err(())),
            (true, None, false, None, Ok(reference)),
            (true, None, true, None, Ok(None)),
            (true, Some(true), true, None, Ok(reference)),
            (true, Some(false), false, None, Ok(None)),
            (true, Some(true), false, own, Ok(own)),
        ] {
            let (replaces, is_replaced_protected) = (replaced_protection.map(|_| GroupId(1)), replaced_protection == Some(true));
            let policy = UserPolicy { directory: Arc::default(), replaces, is_replaced_protected, is_cluster_protected, keeps_open };
            let mut entries = users(saved);
            assert_eq!(policy.apply(&mut entries).map(|()| entries).map_err(drop), expected.map(users), "{row:?}");
        }
    }
}
