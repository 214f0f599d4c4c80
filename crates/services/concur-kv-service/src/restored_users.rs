//! [`UserPolicy`] adapts a saved store's users to the cluster into which it is restored.
//!
//! A store that returns to its own backup keeps its [`PresentUsers`], so that no removed user and no old password comes back.
//!
//! A restore never opens a protected namespace, and never brings back a revoked operator, or an operator's old password. A `root` that
//! refers to the operator's password may get one of its own, for a cluster that lacks that operator.
//!
//! All keys here are those of the state machine.

use crate::root_inheritance::{ROOT, ROOT_REFERENCE};
use bytes::Bytes;
use concur_base::{Corrupt, GroupId};
use concur_kv::{AuthRevision, PortableAuth, PortableEntry};
use concur_node::{Directory, RootHash};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The key that follows a store's users and roles. They are its first entries.
pub const USERS_END_KEY: &[u8] = b"b";

/// The cluster into which one store is restored.
#[derive(Clone)]
pub enum UserPolicy {
    /// A cluster that begins with the restore.
    NewCluster(NewClusterUsers),
    /// A cluster that has its own operators.
    RunningCluster(RunningClusterUsers),
}

/// What a new cluster means for the users of one store.
#[derive(Clone)]
pub struct NewClusterUsers {
    /// The hash of the new password of `root`, if the restore was given one.
    pub new_hash: Option<Bytes>,
    /// Whether the store is the primary namespace.
    pub is_primary: bool,
    /// Whether the other stores should refer to the operator's password instead of getting the new one.
    pub prefers_references: bool,
    /// Whether the primary namespace will be protected, so that a reference can be resolved.
    pub has_operator: bool,
}

/// What a running cluster means for the users of one store.
#[derive(Clone)]
pub struct RunningClusterUsers {
    /// Its directory.
    pub directory: Arc<Directory>,
    /// The group that the store replaces.
    pub replaces: Option<GroupId>,
    /// Whether that group requires credentials.
    pub is_replaced_protected: bool,
    /// Whether the cluster requires credentials.
    pub is_cluster_protected: bool,
    /// Whether a new namespace may be open in a protected cluster.
    pub keeps_open: bool,
    /// The users that the store keeps in place of the saved ones.
    pub present: Option<PresentUsers>,
}

/// The users, roles and auth switch of a store that is being replaced.
#[derive(Clone)]
pub struct PresentUsers {
    /// Their stored entries.
    pub entries: BTreeMap<Bytes, Bytes>,
    /// Whether a quorum has confirmed them. Otherwise they come from a copy that may lag.
    pub is_confirmed: bool,
}

/// Why a store's users cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoredUsersError {
    /// The store is protected, but the cluster is open.
    #[error("the snapshot has auth enabled, but this cluster is open; run `concur auth enable` first")]
    ProtectedInOpenCluster,
    /// The store would replace a protected one, and the cluster has no operator who could protect it.
    #[error("the snapshot would open a protected namespace, because this cluster is open; run `concur auth enable` first")]
    OpensProtectedNamespace,
    /// The cluster has only just been protected.
    #[error("the directory does not list the operator `root` yet; retry")]
    NoOperator,
    /// The store has no quorum, and the copy of its users lags even behind the snapshot.
    #[error("the namespace has no quorum, and this member's users are older than the saved ones; restore those with --revive-users")]
    OutdatedUsers,
    /// An entry is malformed.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
}

impl UserPolicy {
    /// Rewrites the entries of a saved store that are below [`USERS_END_KEY`].
    ///
    /// # Errors
    ///
    /// Only a running cluster refuses users.
    pub fn apply(&self, users: &mut BTreeMap<Bytes, Bytes>) -> Result<(), RestoredUsersError> {
        match self {
            Self::NewCluster(cluster) => {
                let keeps_reference = cluster.prefers_references && !cluster.is_primary && cluster.has_operator;
                if let Some(hash) = cluster.new_hash.as_ref().filter(|_| !keeps_reference) {
                    for (key, value) in users {
                        replace_root_reference(key, value, hash);
                    }
                }
                Ok(())
            }
            Self::RunningCluster(cluster) => cluster.adapt(users),
        }
    }
}

impl NewClusterUsers {
    /// The users of a store without a snapshot; `None` if that starts open.
    ///
    /// # Errors
    ///
    /// Fails if the users cannot be encoded.
    pub fn of_empty_store(&self) -> Result<Option<BTreeMap<Bytes, Bytes>>, Corrupt> {
        let password = match &self.new_hash {
            Some(hash) if self.is_primary => hash.clone(),
            // Like a store that is created in a protected cluster.
            Some(_) if self.prefers_references => Bytes::from_static(ROOT_REFERENCE),
            _ => return Ok(None),
        };

        let mut users = BTreeMap::new();
        protect(&mut users, AuthRevision::FIRST, password)?;
        Ok(Some(users))
    }
}

impl RunningClusterUsers {
    fn adapt(&self, users: &mut BTreeMap<Bytes, Bytes>) -> Result<(), RestoredUsersError> {
        // A store without any auth entry has started empty, as after the loss of all its copies, so it has no users to keep.
        if let Some(present) = self.present.as_ref().filter(|present| !present.entries.is_empty()) {
            if !present.is_confirmed && SavedAuth::read(&present.entries)?.revision < SavedAuth::read(users)?.revision {
                return Err(RestoredUsersError::OutdatedUsers);
            }
            users.clone_from(&present.entries);
            // A copy that lags may lack `auth enable` or a change of an operator, so it is adapted like a snapshot.
            if present.is_confirmed {
                return Ok(());
            }
        }

        let saved = SavedAuth::read(users)?;
        if !self.is_cluster_protected {
            return match (saved.is_enabled, self.is_replaced_protected) {
                (true, _) => Err(RestoredUsersError::ProtectedInOpenCluster),
                (false, true) => Err(RestoredUsersError::OpensProtectedNamespace),
                (false, false) => Ok(()),
            };
        }

        let operators = &self.directory.operators;
        let is_primary = self.directory.primary_namespace().is_some_and(|(id, _)| Some(id) == self.replaces);
        if is_primary {
            let root = operators.active(ROOT).ok_or(RestoredUsersError::NoOperator)?;
            self.update_administrators(users)?;
            return Ok(protect(users, saved.revision, root.credential.password_hash.0.clone())?);
        }

        let needs_reference = if saved.is_enabled {
            saved.root_hash.is_some_and(|hash| operators.has_had_root_hash(hash))
        } else if self.replaces.is_some() {
            self.is_replaced_protected
        } else {
            !self.keeps_open
        };
        if needs_reference {
            protect(users, saved.revision, Bytes::from_static(ROOT_REFERENCE))?;
        }
        Ok(())
    }

    /// The primary namespace's users with the `root` role are operators. Those that this cluster knows keep their present state.
    fn update_administrators(&self, users: &mut BTreeMap<Bytes, Bytes>) -> Result<(), Corrupt> {
        let known = self.directory.past_and_present_operators();
        for (key, value) in users {
            if let PortableEntry::Auth(PortableAuth::User { name, mut password, mut roles, .. }) = PortableEntry::read(key, value)?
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

/// What a store's entries say about its `root`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RootState {
    /// Whether the store requires credentials.
    pub is_auth_enabled: bool,
    is_reference: bool,
}

impl RootState {
    /// Takes one entry of a state machine of any kind.
    pub fn observe(&mut self, key: &[u8], value: &Bytes) {
        match auth_entry(key, value) {
            Some(PortableAuth::Summary { enabled, .. }) => self.is_auth_enabled = enabled,
            Some(PortableAuth::User { name, password, .. }) if name == ROOT => self.is_reference = password == ROOT_REFERENCE,
            _ => {}
        }
    }

    /// Whether its `root` can log in only if the cluster has an operator.
    pub fn needs_operator(self) -> bool {
        self.is_auth_enabled && self.is_reference
    }

    /// Whether its `root` is an operator if it is the primary namespace.
    pub fn provides_operator(self) -> bool {
        self.is_auth_enabled && !self.is_reference
    }

    /// A warning if a new password of `root` does not become the password that protects this store.
    pub fn unused_password_warning(self, name: &str) -> Option<String> {
        if !self.is_auth_enabled {
            return Some(format!("{name} has authentication off, so the new password of `root` does not protect it"));
        }
        let remedy = format!("run `concur user passwd root -n {name}`");
        (!self.is_reference).then(|| format!("`root` of {name} keeps its saved password, which may be the old operator's: {remedy}"))
    }
}

/// Puts `hash` into the entry, if that is a `root` with a reference to the operator's password.
pub fn replace_root_reference(key: &[u8], value: &mut Bytes, hash: &Bytes) {
    if let Some(PortableAuth::User { name, password, no_password, roles }) = auth_entry(key, value)
        && name == ROOT
        && password == ROOT_REFERENCE
        && let Ok((_, replaced)) = PortableEntry::Auth(PortableAuth::User { name, password: hash.clone(), no_password, roles }).to_entry()
    {
        *value = replaced;
    }
}

/// The authentication settings of a saved store.
struct SavedAuth {
    is_enabled: bool,
    revision: AuthRevision,
    root_hash: Option<RootHash>,
}

impl SavedAuth {
    fn read(users: &BTreeMap<Bytes, Bytes>) -> Result<Self, Corrupt> {
        let mut saved = Self { is_enabled: false, revision: AuthRevision::FIRST, root_hash: None };
        for (key, value) in users {
            match PortableEntry::read(key, value)? {
                PortableEntry::Auth(PortableAuth::Summary { enabled, revision }) => {
                    saved.is_enabled = enabled;
                    saved.revision = revision;
                }
                PortableEntry::Auth(PortableAuth::User { name, password, .. }) if name == ROOT && !password.is_empty() => {
                    saved.root_hash = Some(RootHash::new(&password, false));
                }
                _ => {}
            }
        }
        Ok(saved)
    }
}

/// Enables auth, with this password for `root`. The new revision follows `revision`, so earlier tokens end.
fn protect(users: &mut BTreeMap<Bytes, Bytes>, revision: AuthRevision, password: Bytes) -> Result<(), Corrupt> {
    for entry in [
        PortableAuth::Summary { enabled: true, revision: AuthRevision(revision.0.saturating_add(1)) },
        PortableAuth::Role { name: ROOT.into(), role: Default::default() },
        PortableAuth::User { name: ROOT.into(), no_password: password.is_empty(), password, roles: [ROOT.into()].into() },
    ] {
        let (key, value) = PortableEntry::Auth(entry).to_entry()?;
        users.insert(key, value);
    }
    Ok(())
}

fn auth_entry(key: &[u8], value: &Bytes) -> Option<PortableAuth> {
    // Only these keys hold users, and decoding the others would take long.
    if !key.starts_with(b"a") {
        return None;
    }
    match PortableEntry::read(key, value) {
        Ok(PortableEntry::Auth(entry)) => Some(entry),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The users of a store whose `root` has this hash; `None` is an open store.
    fn users(root_hash: Option<&'static [u8]>) -> BTreeMap<Bytes, Bytes> {
        let mut entries = BTreeMap::new();
        if let Some(hash) = root_hash {
            protect(&mut entries, AuthRevision::FIRST, hash.into()).unwrap();
        }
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
            let cluster = RunningClusterUsers {
                directory: Arc::default(),
                replaces,
                is_replaced_protected,
                is_cluster_protected,
                keeps_open,
                present: None,
            };
            let mut entries = users(saved);
            let result = UserPolicy::RunningCluster(cluster).apply(&mut entries);
            assert_eq!(result.map(|()| entries).map_err(drop), expected.map(users), "{row:?}");
        }
    }

    #[test]
    fn present_users_stay_unless_their_copy_is_empty_or_outdated() {
        let at_revision = |revision, hash: &'static [u8]| {
            let mut entries = BTreeMap::new();
            protect(&mut entries, AuthRevision(revision), hash.into()).unwrap();
            entries
        };
        let saved = at_revision(5, b"saved");
        let newer = at_revision(6, b"newer");
        let older = at_revision(4, b"older");
        let open =
            BTreeMap::from([PortableEntry::Auth(PortableAuth::Summary { enabled: false, revision: AuthRevision(9) }).to_entry().unwrap()]);

        for (case, entries, is_confirmed, expected) in [
            ("confirmed", newer.clone(), true, Some(newer.clone())),
            ("confirmed, and revived from an earlier backup", older.clone(), true, Some(older.clone())),
            ("confirmed as open", open.clone(), true, Some(open.clone())),
            ("without a quorum", newer.clone(), false, Some(newer)),
            ("behind the snapshot", older, false, None),
            ("behind `auth enable`", open, false, Some(at_revision(9, ROOT_REFERENCE))),
            ("started empty", BTreeMap::new(), true, Some(saved.clone())),
        ] {
            let cluster = RunningClusterUsers {
                directory: Arc::default(),
                replaces: Some(GroupId(1)),
                is_replaced_protected: true,
                is_cluster_protected: true,
                keeps_open: true,
                present: Some(PresentUsers { entries, is_confirmed }),
            };
            let mut restored = saved.clone();
            let result = UserPolicy::RunningCluster(cluster).apply(&mut restored);
            assert_eq!(result.ok().map(|()| restored), expected, "{case}");
        }
    }

    #[test]
    fn new_password_replaces_only_references_that_should_not_stay() {
        let own = Some(&b"the tenant's hash"[..]);
        let new = Some(&b"the new hash"[..]);
        let reference = Some(ROOT_REFERENCE);
        for row @ (is_primary, prefers_references, has_operator, saved, expected, expected_if_empty) in [
            (true, true, true, reference, new, new),
            (true, false, true, own, own, new),
            (false, false, true, reference, new, None),
            (false, false, true, None, None, None),
            (false, true, true, reference, reference, reference),
            (false, true, false, reference, new, reference),
        ] {
            let cluster = NewClusterUsers { new_hash: new.map(Bytes::from), is_primary, prefers_references, has_operator };
            assert_eq!(cluster.of_empty_store().unwrap().unwrap_or_default(), users(expected_if_empty), "{row:?}");

            let mut entries = users(saved);
            UserPolicy::NewCluster(cluster).apply(&mut entries).unwrap();
            assert_eq!(entries, users(expected), "{row:?}");
        }
    }
}
