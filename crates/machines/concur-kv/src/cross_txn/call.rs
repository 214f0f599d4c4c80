//! `Call` has the circumstances in which a store applies a [`CrossCommand`](super::CrossCommand).

use super::command::StoreId;
use crate::Account;

pub(super) struct Call {
    pub(super) account: Account,
    pub(super) store: StoreId,
    pub(super) time_ms: u64,
    pub(super) is_client_waiting: bool,
    /// Whether the command was proposed below [`SNAPSHOT_LEVEL`](super::SNAPSHOT_LEVEL), whose rules then do not apply.
    pub(super) is_legacy: bool,
    /// Whether the command's part is limited by its bytes, rather than by the store's limit on operations.
    pub(super) allows_large_part: bool,
}

impl Call {
    pub(super) fn user_name(&self) -> &str {
        user_name(&self.account)
    }
}

/// Empty for a node and for an anonymous client.
pub(super) fn user_name(account: &Account) -> &str {
    account.user_name().unwrap_or("")
}
