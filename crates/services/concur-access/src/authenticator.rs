//! `Authenticator` finds out who a caller is: an operator, or a user of a namespace. It leaves the caller's rights to `decide`.
//!
//! The `identification` module resolves tokens and certificates, and the `login` module verifies passwords.

use crate::namespaces::Namespaces;
use concur_kv_service::StoreHandle;
use concur_kv_service::auth::{PasswordHasher, TokenScope};
use concur_node::GroupEntry;
use std::sync::Arc;
use std::time::Duration;

/// Resolves credentials across the namespaces of one node, and issues tokens.
#[derive(Debug)]
pub struct Authenticator {
    /// Verifies the tokens and passwords of a single store.
    pub stores: Arc<concur_kv_service::auth::Authenticator>,
    pub(crate) namespaces: Arc<Namespaces>,
    pub(crate) timeout: Duration,
}

impl Authenticator {
    /// The scope of the tokens of a namespace.
    pub fn token_scope(&self, group: &GroupEntry) -> TokenScope {
        let history = group.service::<StoreHandle>().map_or(0, |store| store.serving_state().history());
        TokenScope { group: group.id, history, is_primary: self.namespaces.is_primary(group.id) }
    }

    /// Hashes and verifies the passwords of a namespace.
    pub fn hasher_for(&self, group: &GroupEntry) -> &PasswordHasher {
        self.stores.hasher_for(self.token_scope(group))
    }
}
