//! The access rule that all kinds of namespaces share. Each has a *user store*, and this node's replica of that store decides.
//!
//! | namespace | user store | a user needs permission for |
//! | --- | --- | --- |
//! | a store or a shard | itself | the keys of the request, which the store checks as it applies or serves that |
//! | a typed machine | the store that it names, or the primary namespace | `NAMESPACE/PERMISSION`, as the machine names them |
//! | a tree or another machine, under strict access | the primary namespace | `NAMESPACE/connect` |
//!
//! An `admin` needs no user. Under strict access, a replica decides only within the grace period after it has reached a quorum.

use crate::denial::Denial;
use crate::namespaces::Namespaces;
use crate::store_auth::{applied_version, read_auth};
use concur_kv::{Account, Auth, KvError};
use concur_kv_service::{StoreHandle, StoreRequestError};
use concur_node::GroupEntry;
use concur_node::handle::Level;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The permissions that a request needs in the user store.
pub(crate) enum Permissions {
    Read(String),
    Write(Vec<String>),
}

/// This node's replica of a namespace's user store.
#[derive(Clone, Copy)]
pub(crate) struct UserStore<'a> {
    pub(crate) group: &'a GroupEntry,
    pub(crate) store: &'a StoreHandle,
}

impl UserStore<'_> {
    /// Checks that a user has these permissions for a namespace that is not a store.
    pub(crate) async fn check_permissions(
        self,
        group: &GroupEntry,
        account: Account,
        permissions: Permissions,
        timeout: Duration,
    ) -> Result<(), Denial> {
        let (names, is_write) = match permissions {
            Permissions::Read(name) => (vec![name], false),
            Permissions::Write(names) => (names, true),
        };
        let keys = Vec::from_iter(names.iter().map(|name| format!("{}/{name}", group.name)));
        let find_refusal = move |auth: &Auth| {
            let check = |key: &[u8]| if is_write { auth.check_write(&account, key) } else { auth.check_read(&account, key, &[]) };
            keys.into_iter().find_map(|key| Some((check(key.as_bytes()).err()?, key)))
        };

        match read_auth(self.store, Level::Eventual, timeout, find_refusal).await? {
            None => Ok(()),
            Some((KvError::PermissionDenied, key)) => Err(Denial::MissingPermission { key, is_write, store: self.group.name.clone() }),
            Some((error, _)) => Err(error.into()),
        }
    }
}

impl Namespaces {
    /// Fails if strict access forbids this node to serve data, because it is cut off from the directory.
    pub async fn check_access_lease(&self) -> Result<(), Denial> {
        if !self.is_cut_off() {
            return Ok(());
        }
        Box::pin(self.directory.settled_access_mode()).await.refusal().map_or(Ok(()), |reason| Err(Denial::CutOff(reason)))
    }

    /// Under strict access, fails unless this node's operators and a store's users are recent. Call it before a user is identified.
    pub(crate) async fn confirm_users(&self, users: UserStore<'_>, deadline: Instant) -> Result<(), Denial> {
        if !self.is_strict() || !self.has_grace_period() {
            return Ok(());
        }
        self.check_access_lease().await?;

        // The refusal must reach the client while it can still try another member.
        let deadline = deadline - deadline.saturating_duration_since(Instant::now()) / 4;
        match users.store.confirm_users(self.directory.strict_access_grace(), deadline).await {
            Ok(()) => Ok(()),
            Err(StoreRequestError::NoLeader | StoreRequestError::TimedOut) => Err(Denial::StaleUsers { store: users.group.name.clone() }),
            Err(error) => Err(Denial::UsersUnconfirmed(error)),
        }
    }

    /// The namespace that has the users of a group that is not a store, if this node is one of its members.
    pub(crate) fn user_store_of(&self, group: &GroupEntry) -> Option<Arc<GroupEntry>> {
        let users = match group.machine_service().map_or(Ok(None), |machine| machine.user_store()).ok()? {
            Some(name) => self.groups.get(name),
            None => self.primary(),
        };
        users.filter(|users| users.service::<StoreHandle>().is_some() && self.is_listed_holder(users.id))
    }

    /// Like [`user_store_of`](Self::user_store_of), unless the replica starts, joins or lags, and so may not know that auth is enabled.
    pub(crate) async fn trusted_user_store(&self, group: &GroupEntry) -> Option<Arc<GroupEntry>> {
        let users = self.user_store_of(group)?;
        let is_open = self.store_with_auth(&users).await.is_none();
        let store: &StoreHandle = users.service()?;
        let lags = is_open && self.is_primary(users.id) && applied_version(store).max(self.mirrored_version()).is_enabled;

        let state = store.serving_state();
        let is_trusted = state.is_member() && !state.is_diverged() && !state.is_holding_clients() && !lags;
        is_trusted.then_some(users)
    }
}
