//! `History` identifies the data of a namespace between two restores or recoveries.
//!
//! A client follows its namespace's name into each new history. Leases, locks and caches must not, so they use a
//! [bound](crate::Client::bound) client.

use bytes::Bytes;
use concur_base::{Epoch, GroupId, ReadToken, Wire};

#[derive(Debug, Clone)]
pub(crate) struct History {
    namespace_id: GroupId,
    /// The epoch in which it began, or 0. Each restore and recovery raises it.
    pub(crate) epoch: Epoch,
    /// A token of this history. A member refuses a command that carries it in any other.
    token: ReadToken,
}

impl History {
    /// The history of a response. There is none at an early release, and in the first moments after an offline restore.
    pub(crate) fn of_response(namespace_id: u64, token: &Bytes) -> Option<Self> {
        let namespace_id = GroupId(namespace_id);
        let token = ReadToken::from_bytes(token).ok()?;
        Some(Self { namespace_id, epoch: token.history_of(namespace_id)?, token })
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.namespace_id == other.namespace_id && self.includes(&other.token)
    }

    /// Whether this is the other history, or follows it. A namespace that was created again, or another cluster's, starts at epoch 0.
    pub(crate) fn continues(&self, earlier: &Self) -> bool {
        self.is_same(earlier) || self.epoch > earlier.epoch
    }

    /// The token for a command that only this history may apply. The client's own is preferred, because it also orders the command.
    pub(crate) fn restrict(&self, own_token: Bytes) -> Bytes {
        let is_usable = ReadToken::from_bytes(&own_token).is_ok_and(|token| self.includes(&token));
        if is_usable { own_token } else { self.token.to_bytes() }
    }

    fn includes(&self, token: &ReadToken) -> bool {
        // The join compares the clusters.
        token.history_of(self.namespace_id) == Some(self.epoch) && self.token.clone().join(token).is_ok()
    }
}
