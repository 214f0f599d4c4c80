//! Authentication and authorisation for the native API.
//!
//! A store checks its calls once its auth is enabled. Other state machines accept all callers. A request cannot specify its own user: it
//! runs as the user that its token identifies.

use std::time::Instant;

use bytes::Bytes;
use concur_core::Wire;
use concur_kv::{Account, Command, KvError};
use tonic::{Request, Status};

use super::NativeFrontend;
use crate::auth::Credentials;
use crate::etcd::{full_read_footprint, kv_error, refusal_status};
use crate::handle::Level;
use crate::handle::store::StoreHandle;

/// The permission that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requirement {
    /// Any authenticated user.
    User,
    /// A user with the role `root`.
    Root,
}

pub(super) fn credentials_of<R>(request: &Request<R>) -> Credentials {
    Credentials::from_request(request.metadata(), request.extensions())
}

impl NativeFrontend {
    /// Identifies the caller in a namespace.
    pub(super) async fn identify(&self, namespace: &str, credentials: &Credentials) -> Result<Account, Status> {
        match self.store_with_auth(namespace).await {
            Some(store) => self.shared.authenticator.identify(store, credentials, self.auth_deadline()).await,
            None => Ok(Account::Nobody),
        }
    }

    /// Checks the permission for a call that the store does not check itself.
    pub(super) async fn authorize(&self, namespace: &str, credentials: &Credentials, requirement: Requirement) -> Result<(), Status> {
        let guarded = match requirement {
            // Do not wait for startup: a starting node still reports its status.
            Requirement::User => self.shared.stores.get(namespace).filter(|store| store.serving_state().auth().is_enabled()),
            Requirement::Root => self.store_with_auth(namespace).await,
        };
        let Some(store) = guarded else { return Ok(()) };
        let asker = self.shared.authenticator.identify(store, credentials, self.auth_deadline()).await?;
        check_requirement(store, asker, requirement, self.auth_deadline()).await
    }

    /// Authorises a call that can affect the whole node. It requires `root` in etcd's namespace if auth is enabled there, and otherwise in
    /// its own namespace.
    pub(super) async fn authorize_admin(&self, namespace: &str, credentials: &Credentials) -> Result<(), Status> {
        match &self.shared.etcd_namespace {
            Some(etcd) if self.store_with_auth(etcd).await.is_some() => self.authorize(etcd, credentials, Requirement::Root).await,
            _ => self.authorize(namespace, credentials, Requirement::Root).await,
        }
    }

    pub(super) fn is_auth_enabled(&self, namespace: &str) -> bool {
        self.shared.stores.get(namespace).is_some_and(|store| store.serving_state().auth().is_enabled())
    }

    /// Attaches the caller's identity to a client's command.
    pub(super) async fn authenticated_command(&self, namespace: &str, credentials: &Credentials, command: Bytes) -> Result<Bytes, Status> {
        if !self.shared.stores.contains_key(namespace) {
            return Ok(command);
        }
        let relies_on_etcd_auth = self.shared.etcd_namespace.as_ref().is_some_and(|etcd| etcd != namespace && self.is_auth_enabled(etcd))
            && !self.is_auth_enabled(namespace);
        if relies_on_etcd_auth && matches!(Command::from_bytes(&command), Ok(Command::Auth(_) | Command::SetQuota { .. })) {
            self.authorize_admin(namespace, credentials).await?;
        }
        concur_kv::command_with_account(&self.identify(namespace, credentials).await?, &command).ok_or_else(embedded_user_error)
    }

    /// Attaches the caller's identity to a client's query.
    pub(super) async fn authenticated_query(&self, namespace: &str, credentials: &Credentials, query: Bytes) -> Result<Bytes, Status> {
        if !self.shared.stores.contains_key(namespace) {
            return Ok(query);
        }
        concur_kv::query_with_account(&self.identify(namespace, credentials).await?, &query).ok_or_else(embedded_user_error)
    }

    /// Returns a namespace's store if it has auth enabled. Waits for startup first, because a starting node may not yet have applied the
    /// command that enabled auth.
    async fn store_with_auth(&self, namespace: &str) -> Option<&StoreHandle> {
        let store = self.shared.stores.get(namespace)?;
        let _ = tokio::time::timeout(self.shared.request_time_max, store.serving_state().wait_until_serving()).await;
        store.serving_state().auth().is_enabled().then_some(store)
    }

    fn auth_deadline(&self) -> Instant {
        Instant::now() + self.shared.request_time_max
    }
}

async fn check_requirement(store: &StoreHandle, asker: Account, requirement: Requirement, deadline: Instant) -> Result<(), Status> {
    let check = move |kv: &concur_kv::Kv| match requirement {
        Requirement::User => kv.auth().check_user(&asker),
        Requirement::Root => kv.auth().check_root(&asker),
    };
    let result: Result<(), KvError> = store.read(Level::Eventual, full_read_footprint(), deadline, check).await.map_err(refusal_status)?;
    result.map_err(kv_error)
}

fn embedded_user_error() -> Status {
    Status::invalid_argument("a client's command or query must not specify its user; send an auth token instead")
}
