//! The rule of *strict access*: data is served only to a verified caller, while it has its rights, by a node that knows the operators.
//!
//! | namespace | besides an `admin`, it admits |
//! | --- | --- |
//! | a store or shard with auth enabled, and a typed machine that uses it | the store's users |
//! | an open store | its `root`, which can enable auth |
//! | a tree, or another kind without users | the users of the primary namespace that may write the key `NAMESPACE/connect` |

use crate::access_control::{AccessControl, is_auth_enabled, read_auth};
use crate::metadata::not_applied;
use crate::status::{auth_status, kv_error_status};
use concur_directory::keyspace_of_shard;
use concur_kv::{Account, Auth, KvError};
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

    /// Admits a user of the primary namespace to a namespace without users. A `login`, as `USER:PASSWORD`, replaces the credentials.
    pub async fn admit_primary_user(&self, group: &GroupEntry, credentials: &Credentials, login: Option<&str>) -> Result<(), Status> {
        let primary = self.namespaces.listed_primary().filter(|primary| is_auth_enabled(primary)).ok_or_else(|| self.referral_status())?;
        let store = self.trusted_store(&primary).await.ok_or_else(|| self.referral_status())?;
        let account = match login {
            Some(login) => self.verify_login(group, store, login).await?,
            None if credentials.token.is_some() && self.identify_operator(credentials).await?.is_some() => {
                return Err(kv_error_status(KvError::PermissionDenied));
            }
            None => self.check_user(&primary, credentials, Auth::check_user).await?,
        };
        let Account::User { name, .. } = account.clone() else { return Err(kv_error_status(KvError::UserEmpty)) };

        let key = format!("{}/connect", group.name);
        let check = move |auth: &Auth| auth.check_write(&account, key.as_bytes());
        read_auth(store, Level::Eventual, self.timeout, check).await?.map_err(kv_error_status)?;
        if self.find_operator(&name).await?.is_some_and(|operator| operator.is_mirrored) {
            self.access_log.record(&self.namespaces, group, &name).await;
        }
        Ok(())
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

        let primary = self.namespaces.listed_primary();
        let user_store = [group].into_iter().chain(primary.as_deref()).find_map(|users| Some((users, users.service::<StoreHandle>()?)));
        let mut rights = None;
        if let Some((users, store)) = user_store.filter(|_| mode == AccessMode::Strict)
            && let Some(name) = self.claimed_user(users, store, credentials, login).await?
        {
            let state = store.serving_state().clone();
            rights = Some(read_auth(store, Level::Eventual, self.timeout, move |auth| state.auth().follow_user(auth, name)).await?);
        }

        Ok(Box::pin(async move {
            let reason = tokio::select! {
                () = mode_change => "concur: strict access was switched, or this node is cut off from the directory; retry",
                Some(_) = OptionFuture::from(rights.as_mut().map(|rights| rights.changed())) => {
                    "concur: the user's password or permissions have changed; log in again"
                }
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

    async fn verify_login(&self, group: &GroupEntry, store: &StoreHandle, login: &str) -> Result<Account, Status> {
        let (name, password) = login.split_once(':').ok_or_else(|| kv_error_status(KvError::AuthFailed))?;
        let user = name.to_owned();
        let stored = read_auth(store, Level::Eventual, self.timeout, move |auth| auth.password_of(&user)).await?;
        let (hash, _) = stored.map_err(kv_error_status)?;

        let hasher = self.authenticator.hasher_for(self.token_scope(group));
        match hasher.verify_password(password.into(), hash).await.map_err(auth_status)? {
            true => Ok(Account::User { name: name.into(), revision: store.serving_state().auth().revision() }),
            false => Err(kv_error_status(KvError::AuthFailed)),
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

fn retry_elsewhere(reason: &str) -> Status {
    not_applied(ErrorCause::NoQuorum.attach(Status::unavailable(format!("concur: {reason}"))))
}
