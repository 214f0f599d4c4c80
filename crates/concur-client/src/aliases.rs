//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::{Client, ClientError, Freshness, HistoryMismatch, Lease, ReadToken, Stamped, Store};
use bytes::Bytes;
use concur_kv::{Answer, Query};

#[doc(hidden)]
pub use crate::{HistoryMismatch as OtherHistory, Watcher as Watching};

#[doc(hidden)]
impl Client {
    pub async fn read_or_older(&self, level: impl Into<Freshness>, query: Bytes) -> Result<(Stamped<Bytes>, Freshness), ClientError> {
        self.read_or_degrade(level, query).await
    }

    pub fn see(&self, token: &ReadToken) -> Result<(), HistoryMismatch> {
        self.merge_token(token)
    }

    pub fn forget(&self) {
        self.reset_token()
    }
}

#[doc(hidden)]
impl Lease {
    pub async fn end(self) -> Result<(), ClientError> {
        self.revoke().await
    }
}

#[doc(hidden)]
impl Store {
    pub async fn ask(&self, level: impl Into<Freshness>, query: Query) -> Result<Stamped<Answer>, ClientError> {
        self.query(level, query).await
    }
}
