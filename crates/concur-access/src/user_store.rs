//! The access rule that all kinds of namespaces share. Each has a *user store*, and this node's replica of that store decides.
//!
//! | namespace | user store | a user needs permission for |
//! | --- | --- | --- |
//! | a store or a shard | itself | the keys of the request, which the store checks as it applies or serves that |
//! | a typed machine | the store that it names, or the primary namespace | `NAMESPACE/PERMISSION`, as the machine names them |
//! | a tree or another machine, under strict access | the primary namespace | `NAMESPACE/connect` |
//!
//! An `admin` needs no user. Under strict access, a replica decides only within the grace period after it has reached a quorum.

use crate::access_control::{AccessControl, applied_version, read_auth};
use crate::status::{auth_status, kv_error_status};
use crate::strict_access::retry_elsewhere;
use concur_kv::{Account, Auth, KvError};
use concur_kv_service::auth::Credentials;
use concur_kv_service::{StoreHandle, StoreRequestError};
use concur_node::GroupEntry;
use concur_node::handle::Level;
use concur_proto::cause::ErrorCause;
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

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

impl AccessControl {
    /// Admits a user to a namespace that names no permissions. A `login`, as `USER:PASSWORD`, replaces the credentials.
    pub async fn authorize_connection(&self, group: &GroupEntry, credentials: &Credentials, login: Option<&str>) -> Result<(), Status> {
        let entry = self.user_store_of(group);
        let users = self.trusted_user_store(entry.as_deref()).await.filter(|users| applied_version(users.store).is_enabled);
        let users = users.ok_or_else(|| self.referral_status())?;
        if login.is_none() && credentials.token.is_some() && self.identify_operator(credentials).await?.is_some() {
            return Err(kv_error_status(KvError::PermissionDenied));
        }

        let permissions = || Ok(Permissions::Write(vec!["connect".into()]));
        let name = self.authorize_by_user_store(group, users, credentials, login, permissions).await?;
        let name = name.ok_or_else(|| kv_error_status(KvError::UserEmpty))?;
        if self.find_operator(&name).await?.is_some_and(|operator| operator.is_mirrored) {
            self.access_log.record(&self.namespaces, group, &name).await;
        }
        Ok(())
    }

    /// Verifies a caller of a namespace that is not a store, and returns its name; `None` if the user store is open. `permissions` may
    /// run an application's code, so it is called only for a user.
    pub(crate) async fn authorize_by_user_store(
        &self,
        group: &GroupEntry,
        users: UserStore<'_>,
        credentials: &Credentials,
        login: Option<&str>,
        permissions: impl FnOnce() -> Result<Permissions, String>,
    ) -> Result<Option<String>, Status> {
        self.confirm_users(users, Instant::now() + self.timeout).await?;
        let account = match login {
            Some(login) => self.verify_login(group, users.store, login).await?,
            None => self.check_user(users.group, credentials, Auth::check_user).await?,
        };
        let Account::User { name, .. } = account.clone() else { return Ok(None) };

        let (names, is_write) = match permissions().map_err(Status::invalid_argument)? {
            Permissions::Read(name) => (vec![name], false),
            Permissions::Write(names) => (names, true),
        };
        let keys = Vec::from_iter(names.iter().map(|name| format!("{}/{name}", group.name)));
        let find_refusal = move |auth: &Auth| {
            let check = |key: &[u8]| if is_write { auth.check_write(&account, key) } else { auth.check_read(&account, key, &[]) };
            keys.into_iter().find_map(|key| Some((check(key.as_bytes()).err()?, key)))
        };

        match read_auth(users.store, Level::Eventual, self.timeout, find_refusal).await? {
            None => Ok(Some(name)),
            Some((KvError::PermissionDenied, key)) => Err(missing_permission(&key, is_write, &users.group.name)),
            Some((error, _)) => Err(kv_error_status(error)),
        }
    }

    /// Under strict access, fails unless this node's operators and a store's users are recent. Call it before a user is identified.
    pub(crate) async fn confirm_users(&self, users: UserStore<'_>, deadline: Instant) -> Result<(), Status> {
        if !self.is_strict() {
            return Ok(());
        }
        self.check_access_lease().await?;

        // The refusal must reach the client while it can still try another member.
        let deadline = deadline - deadline.saturating_duration_since(Instant::now()) / 4;
        match users.store.confirm_users(self.namespaces.directory.strict_access_grace(), deadline).await {
            Ok(()) => Ok(()),
            Err(StoreRequestError::NoLeader | StoreRequestError::TimedOut) => Err(retry_elsewhere(&format!(
                "under strict access, this member admits no users of `{}` until it reaches a quorum of that namespace",
                users.group.name
            ))),
            Err(error) => Err(crate::not_applied(crate::rejection_status(error))),
        }
    }

    /// The namespace that has the users of a group that is not a store, if this node is one of its members.
    pub(crate) fn user_store_of(&self, group: &GroupEntry) -> Option<Arc<GroupEntry>> {
        let users = match group.machine_service().map_or(Ok(None), |machine| machine.user_store()).ok()? {
            Some(name) => self.namespaces.groups.get(name),
            None => self.namespaces.primary(),
        };
        users.filter(|users| users.service::<StoreHandle>().is_some() && self.namespaces.is_listed_holder(users.id))
    }

    /// A replica that starts, joins or lags may not know that auth is enabled.
    pub(crate) async fn trusted_user_store<'g>(&self, users: Option<&'g GroupEntry>) -> Option<UserStore<'g>> {
        let group = users?;
        let is_open = self.store_with_auth(group).await.is_none();
        let store: &StoreHandle = group.service()?;
        let lags = is_open && self.namespaces.is_primary(group.id) && applied_version(store).max(self.mirrored_version()).is_enabled;

        let state = store.serving_state();
        (state.is_member() && !state.is_diverged() && !state.is_holding_clients() && !lags).then_some(UserStore { group, store })
    }

    async fn verify_login(&self, group: &GroupEntry, store: &StoreHandle, login: &str) -> Result<Account, Status> {
        let (name, password) = login.split_once(':').ok_or_else(|| kv_error_status(KvError::AuthFailed))?;
        let user = name.to_owned();
        let stored = read_auth(store, Level::Eventual, self.timeout, move |auth| auth.password_of(&user)).await?;
        let (hash, _) = stored.map_err(kv_error_status).inspect_err(crate::login::count_failure)?;

        let hasher = self.authenticator.hasher_for(self.token_scope(group));
        match hasher.verify_password(password.into(), hash).await.map_err(auth_status)? {
            true => Ok(Account::User { name: name.into(), revision: store.serving_state().auth().revision() }),
            false => Err(kv_error_status(KvError::AuthFailed)).inspect_err(crate::login::count_failure),
        }
    }
}

fn missing_permission(key: &str, is_write: bool, store: &str) -> Status {
    let access = if is_write { "write" } else { "read" };
    let message = format!("{}: the user needs a role that may {access} the key `{key}` in `{store}`", KvError::PermissionDenied.text());
    ErrorCause::PermissionDenied.attach(Status::permission_denied(message))
}
