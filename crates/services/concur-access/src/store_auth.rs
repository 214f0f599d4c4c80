//! Reads the users of a store on this node.

use concur_directory::AuthVersion;
use concur_kv::{Account, Auth, Kv};
use concur_kv_service::{StoreHandle, StoreRequestError};
use concur_node::GroupEntry;
use concur_node::handle::Level;
use std::time::{Duration, Instant};

/// Whether a group is a store with auth enabled, as of this node's applied state.
pub fn is_auth_enabled(group: &GroupEntry) -> bool {
    group.service::<StoreHandle>().is_some_and(|store| store.serving_state().auth().is_enabled())
}

/// Calls `read_fn` with a store's users. Afterwards the store's auth cache is at least as recent as they were.
pub async fn read_auth<T: Send + 'static>(
    store: &StoreHandle,
    level: Level,
    timeout: Duration,
    read_fn: impl FnOnce(&Auth) -> T + Send + 'static,
) -> Result<T, StoreRequestError> {
    let state = store.serving_state().clone();
    let read = move |kv: &Kv| {
        state.auth().update_from(kv.auth());
        read_fn(kv.auth())
    };
    store.read(level, store.metadata_footprint(), Instant::now() + timeout, read).await
}

/// The name of an account's user, or empty.
pub fn user_name(account: &Account) -> &str {
    account.user_name().unwrap_or_default()
}

/// The version of a store's users that this node has applied.
pub(crate) fn applied_version(store: &StoreHandle) -> AuthVersion {
    let cache = store.serving_state().auth();
    AuthVersion { revision: cache.revision().0, is_enabled: cache.is_enabled() }
}
