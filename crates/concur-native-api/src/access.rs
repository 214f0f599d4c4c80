//! Authentication and authorisation for the native API.
//!
//! A store checks its calls once its auth is enabled. Other state machines accept all clients. A request cannot specify its own user: it
//! runs as the user that its token identifies.

use std::time::Instant;

use bytes::Bytes;
use concur_core::Wire;
use concur_kv::{Account, Command, KvError};
use tonic::{Request, Status};

use super::NativeFrontend;
use concur_kv_grpc::{auth_status, kv_error_status, rejection_status};
use concur_kv_service::StoreHandle;
use concur_kv_service::auth::Credentials;
use concur_kv_service::full_read_footprint;
use concur_node::GroupEntry;
use concur_node::handle::Level;

/// The permission that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requirement {
    /// Any authenticated user.
    User,
    /// A user with the role `root`.
    Root,
}

pub(super) fn credentials_of<R>(request: &Request<R>) -> Credentials {
    concur_kv_grpc::credentials_from(request.metadata(), request.extensions())
}

/// The store of a group, if it is one. A request must check and use the same entry, because a group can stop and start meanwhile.
pub(super) fn store_of(group: &GroupEntry) -> Option<&StoreHandle> {
    group.service()
}

pub(super) fn is_auth_enabled(group: &GroupEntry) -> bool {
    store_of(group).is_some_and(|store| store.serving_state().auth().is_enabled())
}

impl NativeFrontend {
    /// Identifies the client's user in a namespace.
    pub(super) async fn identify(&self, group: &GroupEntry, credentials: &Credentials) -> Result<Account, Status> {
        match self.store_with_auth(group).await {
            Some(store) => self.shared.authenticator.identify(store, credentials, self.auth_deadline()).await.map_err(auth_status),
            None => Ok(Account::Nobody),
        }
    }

    /// Checks the permission for a call that the store does not check itself.
    pub(super) async fn authorize(&self, group: &GroupEntry, credentials: &Credentials, requirement: Requirement) -> Result<(), Status> {
        let protected_store = match requirement {
            // Do not wait for startup: a starting node still reports its status.
            Requirement::User => store_of(group).filter(|store| store.serving_state().auth().is_enabled()),
            Requirement::Root => self.store_with_auth(group).await,
        };
        let Some(store) = protected_store else { return Ok(()) };
        let account = self.shared.authenticator.identify(store, credentials, self.auth_deadline()).await.map_err(auth_status)?;
        check_requirement(store, account, requirement, self.auth_deadline()).await
    }

    /// Authorises a call that can affect the whole node. It requires `root` in the primary namespace if auth is enabled there, and otherwise in
    /// its own namespace.
    pub(super) async fn authorize_admin(&self, group: &GroupEntry, credentials: &Credentials) -> Result<(), Status> {
        match self.primary_store() {
            Some(primary) if self.store_with_auth(&primary).await.is_some() => {
                self.authorize(&primary, credentials, Requirement::Root).await
            }
            _ => self.authorize(group, credentials, Requirement::Root).await,
        }
    }

    /// Attaches the user's identity to a client's command.
    pub(super) async fn authenticated_command(
        &self,
        group: &GroupEntry,
        credentials: &Credentials,
        command: Bytes,
    ) -> Result<Bytes, Status> {
        if store_of(group).is_none() {
            return Ok(command);
        }
        let relies_on_primary_auth = !is_auth_enabled(group) && self.primary_store().is_some_and(|primary| is_auth_enabled(&primary));
        if relies_on_primary_auth && matches!(Command::from_bytes(&command), Ok(Command::Auth(_) | Command::SetQuota { .. })) {
            self.authorize_admin(group, credentials).await?;
        }
        concur_kv::command_with_account(&self.identify(group, credentials).await?, &command).ok_or_else(embedded_user_error)
    }

    /// Attaches the user's identity to a client's query.
    pub(super) async fn authenticated_query(&self, group: &GroupEntry, credentials: &Credentials, query: Bytes) -> Result<Bytes, Status> {
        if store_of(group).is_none() {
            return Ok(query);
        }
        concur_kv::query_with_account(&self.identify(group, credentials).await?, &query).ok_or_else(embedded_user_error)
    }

    /// Returns a namespace's store if it has auth enabled. Waits for startup first, because a starting node may not yet have applied the
    /// command that enabled auth.
    async fn store_with_auth<'g>(&self, group: &'g GroupEntry) -> Option<&'g StoreHandle> {
        let store = store_of(group)?;
        let _ = tokio::time::timeout(self.shared.request_timeout, store.serving_state().wait_until_serving()).await;
        store.serving_state().auth().is_enabled().then_some(store)
    }

    fn auth_deadline(&self) -> Instant {
        Instant::now() + self.shared.request_timeout
    }
}

async fn check_requirement(store: &StoreHandle, account: Account, requirement: Requirement, deadline: Instant) -> Result<(), Status> {
    let check = move |kv: &concur_kv::Kv| match requirement {
        Requirement::User => kv.auth().check_user(&account),
        Requirement::Root => kv.auth().check_root(&account),
    };
    let result: Result<(), KvError> =
        store.read(Level::Eventual, full_read_footprint(), deadline, check).await.map_err(rejection_status)?;
    result.map_err(kv_error_status)
}

fn embedded_user_error() -> Status {
    Status::invalid_argument("a client's command or query must not specify its user; send an auth token instead")
}
