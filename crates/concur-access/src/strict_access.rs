//! Under *strict access*, data is served only to a verified caller, while it has its rights, by a node that knows the operators.
//!
//! The `user_store` module says who those callers are. A store with auth off admits only an `admin`, and its `root`, which can enable auth.

use crate::access_control::{AccessControl, read_auth};
use crate::metadata::not_applied;
use crate::status::auth_status;
use concur_directory::keyspace_of_shard;
use concur_kv::{Account, Auth};
use concur_kv_service::StoreHandle;
use concur_kv_service::auth::{AuthError, Credentials, SignedToken};
use concur_node::handle::Level;
use concur_node::{AccessMode, GroupEntry};
use concur_proto::cause::ErrorCause;
use futures_util::future::{BoxFuture, OptionFuture};
use std::time::Instant;
use tonic::Status;

/// Completes when a stream or a waiting call must end. A client that still has its rights can repeat the call.
pub type Interruption = BoxFuture<'static, Status>;

impl AccessControl {
    /// Whether strict access is on.
    pub fn is_strict(&self) -> bool {
        self.namespaces.directory.strict_access_grace_s() > 0
    }

    /// Fails if strict access forbids this node to serve data, because it is cut off from the directory.
    pub async fn check_access_lease(&self) -> Result<(), Status> {
        let directory = &self.namespaces.directory;
        if directory.access_mode() != AccessMode::CutOff {
            return Ok(());
        }
        Box::pin(directory.settled_access_mode()).await.refusal().map_or(Ok(()), |reason| Err(retry_elsewhere(reason)))
    }

    /// The revision of the primary namespace's users at this node, if it can read them at this level.
    pub async fn primary_users_revision(&self, level: Level) -> Option<u64> {
        let primary = self.namespaces.listed_primary()?;
        read_auth(primary.service()?, level, self.timeout, |auth| auth.revision().0).await.ok()
    }

    /// Follows the node's mode, and under strict access the caller's rights. Call it before the call is authorised, so that no change is
    /// missed. [`Revocation`](crate::Revocation) follows the operators.
    pub async fn follow_access(&self, group: &GroupEntry, credentials: &Credentials, login: Option<&str>) -> Result<Interruption, Status> {
        self.check_access_lease().await?;
        let mode = if self.is_strict() { AccessMode::Strict } else { AccessMode::Compatible };
        let mode_change = self.namespaces.directory.clone().wait_for_other_mode(mode);

        let other_store = self.user_store_of(group);
        let user_store = [group].into_iter().chain(other_store.as_deref()).find_map(|users| Some((users, users.service::<StoreHandle>()?)));
        let (mut rights, mut outdated_users) = (None, None);
        if let Some((users, store)) = user_store.filter(|_| mode == AccessMode::Strict)
            && let Some(name) = self.claimed_user(users, store, credentials, login).await?
        {
            let state = store.serving_state().clone();
            let follow = move |auth: &Auth| (auth.user(&name).is_some(), state.auth().follow_user(auth, name));
            let (is_user, changes) = read_auth(store, Level::Eventual, self.timeout, follow).await?;
            rights = Some(changes);
            // A tree's configured users do not depend on the store.
            outdated_users = (is_user && users.id != group.id).then(|| Box::pin(self.wait_for_outdated_users(store.clone())));
        }

        Ok(Box::pin(async move {
            let reason = tokio::select! {
                () = mode_change => "concur: strict access was switched, or this node is cut off from the directory; retry",
                Some(_) = OptionFuture::from(rights.as_mut().map(|rights| rights.changed())) => {
                    "concur: the user's password or permissions have changed; log in again"
                }
                Some(()) = OptionFuture::from(outdated_users) => "concur: this node is cut off from the namespace that has the users; retry",
            };
            ErrorCause::Unavailable.attach(Status::unavailable(reason))
        }))
    }

    /// Succeeds if the caller may use an open store, or if auth turns out to be enabled.
    pub(crate) async fn admit_to_open_store(
        &self,
        group: &GroupEntry,
        store: &StoreHandle,
        credentials: &Credentials,
    ) -> Result<(), Status> {
        if self.is_namespace_root(group, credentials).await
            || (self.is_operator(credentials).await && self.admit_as_superuser(group, credentials).await?)
        {
            return Ok(());
        }
        // An operator whose token has ended must log in again.
        self.identify_operator(credentials).await?;

        match read_auth(store, Level::Strong, self.timeout, Auth::is_enabled).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(open_store_refusal(&group.name)),
            Err(_) => Err(retry_elsewhere("this member cannot verify the caller until it has caught up with a quorum")),
        }
    }

    /// Under strict access, a certificate counts in a tenant's store only if its name ends in `@NAMESPACE` or `@KEYSPACE`.
    pub(crate) fn credentials_in<'c>(&self, group: &GroupEntry, credentials: &'c Credentials) -> &'c Credentials {
        static ANONYMOUS: Credentials = Credentials { token: None, common_name: None };
        let Credentials { token: None, common_name: Some(name) } = credentials else { return credentials };

        let tenant = keyspace_of_shard(&group.name).unwrap_or(&group.name);
        let names_tenant = name.0.rsplit_once('@').is_some_and(|(_, suffix)| suffix == tenant);
        if names_tenant || !self.is_strict() || self.namespaces.is_primary(group.id) { credentials } else { &ANONYMOUS }
    }

    /// Fails if a certificate that does not count in a store names one of its users. The store would report only a missing user.
    pub(crate) async fn refuse_unqualified_user(
        &self,
        group: &GroupEntry,
        store: &StoreHandle,
        credentials: &Credentials,
    ) -> Result<(), Status> {
        let Some(name) = credentials.common_name.as_ref().map(|name| name.0.to_string()) else { return Ok(()) };
        let find_user = move |auth: &Auth| auth.user(&name).is_some().then_some(name);
        let Some(name) = read_auth(store, Level::Eventual, self.timeout, find_user).await? else { return Ok(()) };

        let tenant = keyspace_of_shard(&group.name).unwrap_or(&group.name);
        let message = format!("permission denied: access is strict, so the user and its certificate need a name such as `{name}@{tenant}`");
        Err(ErrorCause::PermissionDenied.attach(Status::permission_denied(message)))
    }

    /// Completes when this node can no longer confirm the users of another namespace. A store's own streams need no such check: they get
    /// a revocation before any later change.
    fn wait_for_outdated_users(&self, store: StoreHandle) -> impl Future<Output = ()> + use<> {
        let (directory, timeout) = (self.namespaces.directory.clone(), self.timeout);
        async move {
            if store.confirm_users(directory.strict_access_grace(), Instant::now() + timeout).await.is_ok() {
                store.keep_users_confirmed(|| directory.strict_access_grace()).await;
            }
        }
    }

    /// The user of a store that the caller claims to be. The call's own authorisation rejects a false claim.
    async fn claimed_user(
        &self,
        users: &GroupEntry,
        store: &StoreHandle,
        credentials: &Credentials,
        login: Option<&str>,
    ) -> Result<Option<String>, Status> {
        if let Some(login) = login {
            return Ok(login.split_once(':').map(|(name, _)| name.into()));
        }
        if let Some(SignedToken { claims, .. }) = credentials.token.as_deref().and_then(SignedToken::parse) {
            return Ok(claims.group.map(|_| claims.name));
        }
        match self.authenticator.identify(store, self.token_scope(users), credentials, Instant::now() + self.timeout).await {
            Ok(Account::User { name, .. }) => Ok(Some(name)),
            Ok(_) | Err(AuthError::InvalidToken) => Ok(None),
            Err(error) => Err(auth_status(error)),
        }
    }
}

pub(crate) fn open_store_refusal(name: &str) -> Status {
    let message = format!("permission denied: access is strict, and `{name}` has authentication off; run `concur auth enable -n {name}`");
    ErrorCause::PermissionDenied.attach(Status::permission_denied(message))
}

pub(crate) fn retry_elsewhere(reason: &str) -> Status {
    not_applied(ErrorCause::NoQuorum.attach(Status::unavailable(format!("concur: {reason}"))))
}
