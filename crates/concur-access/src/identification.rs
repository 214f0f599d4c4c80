//! Resolves a request's token or certificate to an operator, or to a user of a namespace.

use crate::access_control::{AccessControl, applied_version, is_auth_enabled, read_auth};
use crate::command_trace::user_name;
use crate::status::{auth_status, kv_error_status};
use crate::user_store::UserStore;
use bytes::Bytes;
use concur_directory::{Credential, OPERATOR_NAME_BYTES_MAX, Operator, OperatorRole};
use concur_kv::{Account, Auth, KvError};
use concur_kv_service::auth::{AuthError, Credentials, SignedToken};
use concur_kv_service::{ROOT, StoreHandle};
use concur_node::GroupEntry;
use concur_node::handle::Level;
use concur_node::requests::annotate;
use std::time::Instant;
use tonic::Status;

/// An operator whose credentials are verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedOperator {
    /// Its name in the audit log.
    pub name: String,
    /// Its role.
    pub role: OperatorRole,
}

/// What a request to a store can reveal or change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreAccess {
    /// Only its status, which every operator may see.
    Status,
    /// Its keys, leases or users.
    Data,
    /// The same, but only by key writes or linearizable reads, for which the store checks its latest users.
    Linearizable,
}

impl AccessControl {
    /// The account with which a client's request reaches a namespace's data.
    pub async fn identify(&self, group: &GroupEntry, credentials: &Credentials) -> Result<Account, Status> {
        self.identify_for(group, credentials, StoreAccess::Data).await
    }

    /// Like [`identify`](Self::identify), for any kind of access.
    pub async fn identify_for(&self, group: &GroupEntry, credentials: &Credentials, access: StoreAccess) -> Result<Account, Status> {
        match self.store_with_auth(group).await.or_else(|| group.service().filter(|_| self.is_strict())) {
            Some(store) => self.identify_in_store(group, store, credentials, access, Instant::now() + self.timeout).await,
            None => Ok(Account::Nobody),
        }
    }

    /// The account with which a client's request reaches a store that has auth enabled, or any store under strict access. An operator
    /// whose role suffices acts as its `root`.
    pub async fn identify_in_store(
        &self,
        group: &GroupEntry,
        store: &StoreHandle,
        credentials: &Credentials,
        access: StoreAccess,
        deadline: Instant,
    ) -> Result<Account, Status> {
        let is_open = || !store.serving_state().auth().is_enabled();
        let is_strict = access != StoreAccess::Status && self.is_strict();
        if is_strict {
            self.check_access_lease().await?;
            if is_open() {
                Box::pin(self.admit_to_open_store(group, store, credentials)).await?;
            }
        }
        if is_open() {
            return Ok(Account::Nobody);
        }

        // Boxed, so that the future of every request stays small.
        if self.may_be_operator(credentials) && Box::pin(self.acts_as_root(group, credentials, access)).await? {
            return Ok(Account::User { name: ROOT.into(), revision: store.serving_state().auth().revision() });
        }
        if let Some(account) = self.rescuing_user(group, credentials) {
            return Ok(account);
        }
        let own_credentials = self.credentials_in(group, credentials);
        if is_strict && access == StoreAccess::Data {
            Box::pin(self.confirm_users(UserStore { group, store }, deadline)).await?;
        }
        if is_strict && own_credentials.common_name != credentials.common_name {
            Box::pin(self.refuse_unqualified_user(group, store, credentials)).await?;
        }
        let account = self.authenticator.identify(store, self.token_scope(group), own_credentials, deadline).await.map_err(auth_status)?;
        annotate(|record| record.set_user(user_name(&account)));
        // The store would refuse a read only after it has waited for locks, and reserved its keys.
        let may_have_locks = || self.namespaces.directory.local_copy().is_some_and(|copy| copy.scope_order(group.id).is_some());
        if account == Account::Nobody && access != StoreAccess::Status && store.serving_state().auth().is_enabled() && may_have_locks() {
            return Err(kv_error_status(KvError::UserEmpty));
        }
        Ok(account)
    }

    /// Identifies an operator from this node's copy of the directory.
    ///
    /// # Errors
    ///
    /// Fails if the credentials are an operator's token that has ended.
    pub async fn identify_operator(&self, credentials: &Credentials) -> Result<Option<VerifiedOperator>, Status> {
        let Some(token) = &credentials.token else {
            let Some(name) = credentials.common_name.as_ref().map(|name| name.0.to_string()) else { return Ok(None) };
            // A tenant's user may have a certificate with the name of an operator who was given a password.
            let operator = self.find_operator(&name).await?.filter(|operator| operator.is_mirrored || operator.is_certificate_only());
            return Ok(operator.map(|operator| VerifiedOperator { name, role: operator.role }));
        };
        let Some(token) = SignedToken::parse(token).filter(|token| token.claims.group.is_none()) else { return Ok(None) };
        let directory = &self.namespaces.directory;
        if directory.local_copy().is_none_or(|copy| copy.version < token.claims.version || !copy.operators.primary.is_enabled) {
            directory.catch_up().await;
        }
        match self.find_operator(&token.claims.name).await? {
            Some(operator) if self.authenticator.token_signer().verify(&token, &operator.credential.signing_key.0) => {
                Ok(Some(VerifiedOperator { name: token.claims.name, role: operator.role }))
            }
            _ if self.mirrored_version().is_enabled => Err(auth_status(AuthError::InvalidToken)),
            _ => Ok(None),
        }
    }

    /// Whether the credentials identify an operator of any role, normally without a quorum. An open cluster has none.
    pub async fn is_operator(&self, credentials: &Credentials) -> bool {
        if matches!(self.identify_operator(credentials).await, Ok(Some(_))) {
            return true;
        }
        let Some(primary) = self.namespaces.listed_primary().filter(|primary| self.recognizes(primary, credentials)) else { return false };
        self.confirm_primary_root(&primary, credentials, true).await.is_ok()
    }

    /// Whether the credentials identify a user of a protected namespace, without asking other members.
    pub fn recognizes(&self, group: &GroupEntry, credentials: &Credentials) -> bool {
        let store = group.service::<StoreHandle>().filter(|_| is_auth_enabled(group));
        let credentials = self.credentials_in(group, credentials);
        let account = store.and_then(|store| self.authenticator.identify_locally(store, self.token_scope(group), credentials));
        account.is_some_and(|account| account != Account::Nobody)
    }

    /// Identifies a user with the `root` role of a protected primary namespace. It is an `admin` even if the directory does not list it.
    pub(crate) async fn identify_primary_root(&self, primary: &GroupEntry, credentials: &Credentials) -> Result<VerifiedOperator, Status> {
        let name = match self.check_user(primary, credentials, Auth::check_root).await? {
            // The audit log is on every node, and the users of a restricted namespace must not be.
            Account::User { name, .. } if !self.namespaces.may_be_restricted(primary.id) => {
                name.chars().take(OPERATOR_NAME_BYTES_MAX).collect()
            }
            _ => ROOT.into(),
        };
        Ok(VerifiedOperator { name, role: OperatorRole::Admin })
    }

    /// Like [`identify_primary_root`](Self::identify_primary_root). Under strict access, the caller also needs recent users if this member
    /// has missed a change of them, or if the directory does not list it, unless the call `serves_outage`.
    pub(crate) async fn confirm_primary_root(
        &self,
        primary: &GroupEntry,
        credentials: &Credentials,
        serves_outage: bool,
    ) -> Result<VerifiedOperator, Status> {
        if let Some(store) = primary.service().filter(|_| self.is_strict())
            && let Account::User { name, .. } = self.check_user(primary, credentials, Auth::check_root).await?
        {
            let is_listed = self.find_operator(&name).await?.is_some_and(|operator| operator.is_mirrored);
            if self.has_missed_revocations(store) || !(is_listed || serves_outage) {
                self.confirm_users(UserStore { group: primary, store }, Instant::now() + self.timeout).await?;
            }
        }
        self.identify_primary_root(primary, credentials).await
    }

    /// Whether access is strict, and the directory has a change of the primary namespace's users that this member lacks.
    pub(crate) fn has_missed_revocations(&self, primary: &StoreHandle) -> bool {
        self.is_strict() && applied_version(primary) < self.mirrored_version()
    }

    /// Whether the client is a namespace's superuser, or has its `root` role.
    pub(crate) async fn is_namespace_root(&self, group: &GroupEntry, credentials: &Credentials) -> bool {
        let Some(store) = group.service() else { return (self.is_superuser)(group, credentials) == Some(true) };
        if is_auth_enabled(group) {
            // Looking the operator's token up in this namespace would wait for a quorum, which the call may be meant to restore.
            let is_token_of_primary =
                credentials.token.is_some() && self.namespaces.primary().is_some_and(|primary| self.recognizes(&primary, credentials));
            return !is_token_of_primary && self.check_user(group, credentials, Auth::check_root).await.is_ok();
        }
        match (credentials.token.as_deref().map(SignedToken::parse), &self.credentials_in(group, credentials).common_name) {
            _ if self.namespaces.is_primary(group.id) => false,
            (Some(Some(token)), _) if token.claims.group == Some(group.id) => {
                let secrets = self.open_store_secrets(store, &token.claims.name).await;
                secrets.is_some_and(|(_, key)| self.authenticator.token_signer().verify(&token, &key))
            }
            (None, Some(name)) => self.open_store_secrets(store, &name.0).await.is_some(),
            _ => false,
        }
    }

    /// Identifies one of a namespace's own users, and applies `check` to it. An open namespace admits all clients.
    pub(crate) async fn check_user(
        &self,
        group: &GroupEntry,
        credentials: &Credentials,
        check: fn(&Auth, &Account) -> Result<(), KvError>,
    ) -> Result<Account, Status> {
        let Some(store) = group.service().filter(|_| is_auth_enabled(group)) else { return Ok(Account::Nobody) };
        if self.credentials_in(group, credentials).common_name != credentials.common_name {
            Box::pin(self.refuse_unqualified_user(group, store, credentials)).await?;
        }
        let (credentials, deadline) = (self.credentials_in(group, credentials), Instant::now() + self.timeout);
        let account = match self.rescuing_user(group, credentials) {
            Some(account) => account,
            None => self.authenticator.identify(store, self.token_scope(group), credentials, deadline).await.map_err(auth_status)?,
        };
        annotate(|record| record.set_user(user_name(&account)));
        read_auth(store, Level::Eventual, self.timeout, move |auth| check(auth, &account).map(|()| account)).await?.map_err(kv_error_status)
    }

    /// The operator of this name. A member of the primary namespace also honours the revocations and passwords that the directory lacks.
    pub(crate) async fn find_operator(&self, name: &str) -> Result<Option<Operator>, Status> {
        let Some(directory) = self.namespaces.directory.local_copy() else { return Ok(None) };
        let Some(operator) = directory.operators.active(name) else { return Ok(None) };
        let mut operator = operator.clone();
        match self.primary_ahead_of(directory.operators.primary) {
            Some(primary) if !primary.serving_state().auth().is_enabled() => return Ok(None),
            Some(primary) if operator.is_mirrored => {
                let Some(hash) = self.administrator_hash(&primary, name).await? else { return Ok(None) };
                let Credential { password_hash, signing_key } = &mut operator.credential;
                if hash != password_hash.0 {
                    // Another key ends the former password's tokens.
                    signing_key.0 = [&signing_key.0[..], b"pending", &hash[..]].concat().into();
                    password_hash.0 = hash;
                }
            }
            _ => {}
        }
        Ok(Some(operator))
    }

    /// The stored password of a user, if it has the `root` role.
    pub(crate) async fn administrator_hash(&self, store: &StoreHandle, name: &str) -> Result<Option<Bytes>, Status> {
        let name = name.to_owned();
        let read = move |auth: &Auth| auth.user(&name).filter(|user| user.roles.contains(ROOT)).map(|user| user.password.clone());
        read_auth(store, Level::Eventual, self.timeout, read).await
    }

    /// The password hash and the signing key of a user with the `root` role, in an open store of a protected cluster. Such a store issues
    /// no tokens, yet the user must be able to enable auth again. The hash alone would be a poor key, because backups contain it.
    pub(crate) async fn open_store_secrets(&self, store: &StoreHandle, name: &str) -> Option<(Bytes, Vec<u8>)> {
        let cluster_key = self.namespaces.directory.local_copy()?.operators.active(ROOT)?.credential.signing_key.0.clone();
        let hash = self.administrator_hash(store, name).await.ok()??;
        Some((hash.clone(), [cluster_key, hash].concat()))
    }

    /// A cheap test that keeps the requests of ordinary users off the operators' path.
    fn may_be_operator(&self, credentials: &Credentials) -> bool {
        match (&credentials.token, &credentials.common_name) {
            (Some(token), _) => token.starts_with(SignedToken::PREFIX),
            (None, Some(name)) => self.namespaces.directory.local_copy().is_some_and(|copy| copy.operators.active(&name.0).is_some()),
            (None, None) => false,
        }
    }

    async fn acts_as_root(&self, group: &GroupEntry, credentials: &Credentials, access: StoreAccess) -> Result<bool, Status> {
        match self.identify_operator(credentials).await? {
            Some(_) if access == StoreAccess::Status => Ok(true),
            Some(VerifiedOperator { name, role: OperatorRole::Admin }) => {
                self.access_log.record(&self.namespaces, group, &name).await;
                Ok(true)
            }
            Some(_) if credentials.token.is_some() => Err(kv_error_status(KvError::PermissionDenied)),
            // A certificate also names a user of the namespace.
            _ => Ok(false),
        }
    }
}
