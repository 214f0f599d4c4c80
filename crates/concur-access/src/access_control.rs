//! `AccessControl` decides who may make a call. It is shared by a node's frontends.
//!
//! Each namespace has its own users. A cluster is *protected* while auth is enabled in its primary namespace, and its *operators* then
//! administer it.
//!
//! | module | question |
//! | --- | --- |
//! | `login`, `rescue_login` | which token does a password earn? |
//! | `identification` | who is the caller? |
//! | `protection` | is the cluster protected? |
//! | `authorization` | may this caller make this call? |
//! | `user_store` | whose users may use a namespace, with which permissions? |
//! | `machine_access` | what does a request to an application's machine need? |
//! | `strict_access` | may this node serve data, and when do a user's streams end? |
//! | `revocation` | may a call that has begun continue? |
//! | `access_log`, `backups` | what does the audit log record of it? |
//! | `operator_mirror` | how does the directory learn of the primary namespace's administrators? |

use crate::access_log::AccessLog;
use crate::namespaces::Namespaces;
use crate::status::rejection_status;
use concur_directory::AuthVersion;
use concur_kv::{Auth, Kv};
use concur_kv_service::StoreHandle;
use concur_kv_service::auth::{Authenticator, Credentials, TokenScope};
use concur_node::GroupEntry;
use concur_node::handle::Level;
use concur_proto::cause::ErrorCause;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;

/// The superusers that a node's options name, which also guard the namespaces that the node does not host.
pub trait ConfiguredSuperusers: std::fmt::Debug + Send + Sync {
    /// Whether the current client is the superuser of a namespace; `None` if the options name none for it.
    fn is_superuser(&self, kind: &str, namespace: &str, credentials: &Credentials) -> Option<bool>;
}

/// The access rules of one node, shared by its frontends.
#[derive(Debug)]
pub struct AccessControl {
    /// The namespaces.
    pub namespaces: Namespaces,
    /// Identifies users.
    pub authenticator: Arc<Authenticator>,
    /// The timeout of each check.
    pub timeout: Duration,
    /// Whether the current client is a group's superuser; `None` if the group has none.
    pub is_superuser: fn(&GroupEntry, &Credentials) -> Option<bool>,
    /// The superusers of the namespaces that only the directory lists.
    pub configured_superusers: Option<Box<dyn ConfiguredSuperusers>>,
    /// Records operators' access to tenants' data.
    pub access_log: AccessLog,
}

/// Whether a group is a store with auth enabled, as of this node's applied state.
pub fn is_auth_enabled(group: &GroupEntry) -> bool {
    group.service::<StoreHandle>().is_some_and(|store| store.serving_state().auth().is_enabled())
}

/// The version of a store's users that this node has applied.
pub(crate) fn applied_version(store: &StoreHandle) -> AuthVersion {
    let cache = store.serving_state().auth();
    AuthVersion { revision: cache.revision().0, is_enabled: cache.is_enabled() }
}

/// Calls `read_fn` with a store's users. Afterwards the store's auth cache is at least as recent as they were.
pub async fn read_auth<T: Send + 'static>(
    store: &StoreHandle,
    level: Level,
    timeout: Duration,
    read_fn: impl FnOnce(&Auth) -> T + Send + 'static,
) -> Result<T, Status> {
    let state = store.serving_state().clone();
    let read = move |kv: &Kv| {
        state.auth().update_from(kv.auth());
        read_fn(kv.auth())
    };
    store.read(level, store.metadata_footprint(), Instant::now() + timeout, read).await.map_err(rejection_status)
}

impl AccessControl {
    /// The scope of the tokens of a namespace.
    pub fn token_scope(&self, group: &GroupEntry) -> TokenScope {
        let history = group.service::<StoreHandle>().map_or(0, |store| store.serving_state().history());
        TokenScope { group: group.id, history, is_primary: self.namespaces.is_primary(group.id) }
    }

    /// The version of the primary namespace's users in this node's copy of the directory. The node verifies operators if it is enabled.
    pub(crate) fn mirrored_version(&self) -> AuthVersion {
        self.namespaces.directory.local_copy().map(|directory| directory.operators.primary).unwrap_or_default()
    }

    /// This node's replica of the primary store, if it has changes that the directory lacks.
    pub(crate) fn primary_ahead_of(&self, mirrored: AuthVersion) -> Option<StoreHandle> {
        let primary = self.namespaces.listed_primary()?;
        primary.service().filter(|store| applied_version(store) > mirrored).cloned()
    }

    /// Returns a namespace's store if it has auth enabled. Waits for startup first, because a starting node may not yet have applied the
    /// command that enabled auth.
    pub(crate) async fn store_with_auth<'g>(&self, group: &'g GroupEntry) -> Option<&'g StoreHandle> {
        let store: &StoreHandle = group.service()?;
        if store.serving_state().is_holding_clients() {
            let _ = tokio::time::timeout(self.timeout, store.serving_state().wait_until_serving()).await;
        }
        store.serving_state().auth().is_enabled().then_some(store)
    }

    /// The status with which a node refers a caller to the members of the primary namespace.
    pub fn referral_status(&self) -> Status {
        let members = self.namespaces.primary_members();
        let is_diverged = |group: Arc<GroupEntry>| group.service::<StoreHandle>().is_some_and(|store| store.serving_state().is_diverged());
        let reason = match self.namespaces.primary().is_some_and(is_diverged) {
            true => "its copy of the primary namespace has diverged; use another",
            false => "it is not a member of the primary namespace; use one",
        };
        let message = format!("this node cannot verify the caller, because {reason} of {members}");
        ErrorCause::UnverifiableCaller.attach(self.namespaces.primary_redirection(message))
    }
}
