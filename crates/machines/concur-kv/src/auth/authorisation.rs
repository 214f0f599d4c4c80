//! Authorisation: the permission that each command and query requires.
//!
//! | request | requirement |
//! | --- | --- |
//! | range, compare, history | read access to all keys |
//! | revisions of transactions | any user |
//! | put | write access to the key and to every key of the lease that it attaches to; read access with `prev_kv` |
//! | delete | write access to all keys; read access with `prev_kv` |
//! | transaction | the permissions of all operations in both branches, including nested ones |
//! | lease: grant | any user |
//! | lease: revoke, keep alive | write access to all keys of the lease |
//! | lease: time to live | any user; read access to all keys of the lease if they are listed |
//! | lease: list | read access to every key of every lease |
//! | alarms | any token or certificate, whatever its name |
//! | status | any user |
//! | auth status | none |
//! | a user's roles | that user, or the `root` role |
//! | a role's permissions | that role, or the `root` role |
//! | token assignment, time-driven proposals | a node |
//! | everything else | the `root` role |
//!
//! Every `match` here is exhaustive, so a new variant forces a decision.

use super::grants::{KeyAccess, permits_each_key, permits_range};
use super::{Account, Auth, AuthCommand, AuthRevision, ROOT, User};
use crate::command::{Command, DeleteRange, Op, Put, Query, Txn};
use crate::cost::PROCESSED_KEY_NS;
use crate::{Kv, KvError, LeaseId};
use std::collections::BTreeSet;

impl Auth {
    /// Checks that the account is an existing user or a node.
    ///
    /// # Errors
    ///
    /// [`KvError::UserEmpty`] for an anonymous account, and [`KvError::PermissionDenied`] for an unknown user.
    pub fn check_user(&self, account: &Account) -> Result<(), KvError> {
        match account {
            _ if !self.is_enabled => Ok(()),
            Account::Node | Account::Operator { .. } => Ok(()),
            Account::User { name, .. } if self.users.contains_key(name) => Ok(()),
            Account::User { name, .. } if !name.is_empty() => Err(KvError::PermissionDenied),
            Account::User { .. } | Account::Nobody => Err(KvError::UserEmpty),
        }
    }

    /// Checks that the account has the `root` role. As in etcd, its auth revision is ignored: the current roles count.
    ///
    /// # Errors
    ///
    /// [`KvError::UserEmpty`], [`KvError::UserNotFound`] or [`KvError::PermissionDenied`].
    pub fn check_root(&self, account: &Account) -> Result<(), KvError> {
        match account {
            _ if !self.is_enabled => Ok(()),
            Account::Node | Account::Operator { .. } => Ok(()),
            Account::User { name, .. } if !name.is_empty() => {
                let user = self.users.get(name).ok_or(KvError::UserNotFound)?;
                if user.roles.contains(ROOT) { Ok(()) } else { Err(KvError::PermissionDenied) }
            }
            Account::User { .. } | Account::Nobody => Err(KvError::UserEmpty),
        }
    }

    /// Checks that the account may read all keys of a range.
    ///
    /// # Errors
    ///
    /// [`KvError::UserEmpty`], [`KvError::AuthOldRevision`] or [`KvError::PermissionDenied`].
    pub fn check_read(&self, account: &Account, key: &[u8], range_end: &[u8]) -> Result<(), KvError> {
        self.check_keys(account, key, range_end, KeyAccess::Read)
    }

    /// Checks that the account may write a key.
    ///
    /// # Errors
    ///
    /// As for [`check_read`](Self::check_read).
    pub fn check_write(&self, account: &Account, key: &[u8]) -> Result<(), KvError> {
        self.check_keys(account, key, &[], KeyAccess::Write)
    }

    /// Whether the account may learn who made a change: a node, an operator, or a user with the `root` role.
    ///
    /// An anonymous client never may, because operators also write to stores whose auth is disabled.
    pub fn may_see_authors(&self, account: &Account) -> bool {
        matches!(account, Account::Node | Account::Operator { .. }) || self.has_role(account, ROOT)
    }

    /// Whether auth is enabled, and this user may write no key. The empty name is no user's.
    pub(crate) fn is_reader(&self, name: &str) -> bool {
        self.lacks_access(name, KeyAccess::Write)
    }

    pub(crate) fn lacks_permissions(&self, name: &str) -> bool {
        self.is_reader(name) && self.lacks_access(name, KeyAccess::Read)
    }

    fn lacks_access(&self, name: &str, access: KeyAccess) -> bool {
        let has_grant = |user| self.roles_of(user).any(|role| role.permits_any_key(access));
        self.is_enabled && !name.is_empty() && !self.users.get(name).is_some_and(|user| user.roles.contains(ROOT) || has_grant(user))
    }

    fn check_node(&self, account: &Account) -> Result<(), KvError> {
        if !self.is_enabled || *account == Account::Node { Ok(()) } else { Err(KvError::PermissionDenied) }
    }

    fn check_keys(&self, account: &Account, key: &[u8], range_end: &[u8], access: KeyAccess) -> Result<(), KvError> {
        if !self.is_enabled {
            return Ok(());
        }
        let Some(user) = self.resolve_user(account)? else { return Ok(()) };
        let is_allowed = user.roles.contains(ROOT) || permits_range(self.roles_of(user), access, key, range_end);
        if is_allowed { Ok(()) } else { Err(KvError::PermissionDenied) }
    }

    /// Looks up the user of an account; `None` for a node or an operator, which have every permission.
    fn resolve_user(&self, account: &Account) -> Result<Option<&User>, KvError> {
        match account {
            Account::Node => Ok(None),
            Account::Nobody | Account::User { revision: AuthRevision(0), .. } => Err(KvError::UserEmpty),
            Account::User { revision, .. } | Account::Operator { revision, .. } if *revision < self.revision => {
                Err(KvError::AuthOldRevision)
            }
            Account::Operator { .. } => Ok(None),
            Account::User { name, .. } => self.users.get(name).map(Some).ok_or(KvError::PermissionDenied),
        }
    }

    fn has_role(&self, account: &Account, role: &str) -> bool {
        matches!(account, Account::User { name, .. } if self.users.get(name).is_some_and(|user| user.roles.contains(role)))
    }
}

impl Kv {
    /// The store's users and roles.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Rejects a command whose account lacks the required permission. Called only while auth is enabled.
    pub(crate) fn authorise(&self, account: &Account, command: &Command) -> Result<(), KvError> {
        let auth = &self.auth;
        match command {
            Command::Put(put) => self.authorise_put(account, put, &mut BTreeSet::new()),
            Command::DeleteRange(delete) => self.authorise_delete(account, delete),
            Command::Txn(txn) => self.authorise_txn(account, txn, &mut BTreeSet::new()),
            Command::LeaseGrant { .. } => auth.check_user(account),
            Command::LeaseRevoke { id } => {
                auth.check_user(account)?;
                self.authorise_leases(account, [*id], KeyAccess::Write)
            }
            Command::LeaseRenew { ids } => {
                auth.check_user(account)?;
                self.authorise_leases(account, BTreeSet::from_iter(ids.iter().copied()), KeyAccess::Write)
            }
            Command::LeaseExpire { .. } | Command::LeaseGrace { .. } => auth.check_node(account),
            Command::Auth(AuthCommand::Authenticate { .. }) => auth.check_node(account),
            Command::Compact { .. }
            | Command::AlarmArm { .. }
            | Command::AlarmDisarm { .. }
            | Command::SetQuota { .. }
            | Command::Forget
            | Command::Erase { .. }
            | Command::Auth(_) => auth.check_root(account),
            Command::Read(query) => self.authorise_query(account, query),
            Command::As { .. } => Err(KvError::Malformed),
        }
    }

    /// Rejects a query whose account lacks the required permission. Called only while auth is enabled.
    pub(crate) fn authorise_query(&self, account: &Account, query: &Query) -> Result<(), KvError> {
        let auth = &self.auth;
        match query {
            Query::Range(range) => auth.check_read(account, &range.key, &range.range_end),
            Query::Revalidate { key, range_end, .. } => auth.check_read(account, key, range_end),
            Query::History(history) if history.is_lookup() => auth.check_user(account),
            Query::History(history) => auth.check_read(account, &history.key, &history.range_end),
            Query::Txn(txn) => self.authorise_txn(account, txn, &mut BTreeSet::new()),
            Query::LeaseTimeToLive { id, keys, .. } => {
                auth.check_user(account)?;
                if *keys { self.authorise_leases(account, [*id], KeyAccess::Read) } else { Ok(()) }
            }
            Query::Leases => {
                auth.check_user(account)?;
                self.authorise_leases(account, self.lease_ids(), KeyAccess::Read)
            }
            // etcd's clients list alarms during health checks, even with certificates that name no user.
            Query::Alarms if matches!(account, Account::User { .. }) => Ok(()),
            Query::Alarms | Query::Status => auth.check_user(account),
            Query::HashAt { .. } | Query::Users | Query::Roles => auth.check_root(account),
            Query::User { name } => match auth.check_root(account) {
                Err(_) if matches!(account, Account::User { name: own_name, .. } if own_name == name) => Ok(()),
                result => result,
            },
            Query::Role { name } => match auth.check_root(account) {
                Err(_) if auth.has_role(account, name) => Ok(()),
                result => result,
            },
            Query::AuthStatus => Ok(()),
            Query::As { .. } => Err(KvError::Malformed),
        }
    }

    /// Checking a lease visits all its keys, so a command checks each lease once.
    fn authorise_put(&self, account: &Account, put: &Put, checked_leases: &mut BTreeSet<LeaseId>) -> Result<(), KvError> {
        self.auth.check_keys(account, &put.key, &[], KeyAccess::Write)?;
        // A user who may not revoke a lease may not attach a key to it either: other users could keep the key alive, or delete it with the
        // lease.
        if put.lease != LeaseId::NONE && checked_leases.insert(put.lease) {
            self.authorise_leases(account, [put.lease], KeyAccess::Write)?;
        }
        if put.prev_kv { self.auth.check_read(account, &put.key, &[]) } else { Ok(()) }
    }

    fn authorise_delete(&self, account: &Account, delete: &DeleteRange) -> Result<(), KvError> {
        self.auth.check_keys(account, &delete.key, &delete.range_end, KeyAccess::Write)?;
        if delete.prev_kv { self.auth.check_read(account, &delete.key, &delete.range_end) } else { Ok(()) }
    }

    /// Checks both branches, because the one taken reveals something about the compared keys.
    pub(crate) fn authorise_txn(&self, account: &Account, txn: &Txn, checked_leases: &mut BTreeSet<LeaseId>) -> Result<(), KvError> {
        txn.compare.iter().try_for_each(|compare| self.auth.check_read(account, &compare.key, &compare.range_end))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(range) => self.auth.check_read(account, &range.key, &range.range_end),
            Op::Put(put) => self.authorise_put(account, put, checked_leases),
            Op::DeleteRange(delete) => self.authorise_delete(account, delete),
            Op::Txn(inner) => self.authorise_txn(account, inner, checked_leases),
        })
    }

    /// Checks every key of the leases, unless the account has the `root` role. A missing lease has no keys.
    fn authorise_leases(&self, account: &Account, ids: impl IntoIterator<Item = LeaseId>, access: KeyAccess) -> Result<(), KvError> {
        if self.auth.check_root(account).is_ok() {
            return Ok(());
        }
        let leases = ids.into_iter().filter_map(|id| Some((id, self.leases.by_id.get(&id)?)));
        let leases = leases.inspect(|(id, _)| self.record_work(self.leases.key_count(*id) as u64 * PROCESSED_KEY_NS));
        let mut keys = leases.flat_map(|(_, lease)| lease.keys()).peekable();
        // Without keys, even an outdated account passes.
        if keys.peek().is_none() {
            return Ok(());
        }

        let Some(user) = self.auth.resolve_user(account)? else { return Ok(()) };
        if permits_each_key(self.auth.roles_of(user), access, keys) { Ok(()) } else { Err(KvError::PermissionDenied) }
    }
}
