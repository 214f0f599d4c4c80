//! Keeps the login of `--user` valid. A lock may outlast its auth token, which can expire or be invalidated.

use crate::connection::ConnectArgs;
use concur_client::kv::{KvError, RangeQuery};
use concur_client::{ClientError, Level, Store};
use std::convert::Infallible;
use std::time::Duration;

/// The token is tested more often than the lease is renewed, so that a new one arrives within the time to live.
const PROBES_PER_TTL: u32 = 5;
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(200);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(2);

pub(super) struct Login<'a> {
    pub(super) connect: &'a ConnectArgs,
    pub(super) namespace: &'a str,
    pub(super) store: &'a Store,
    /// The lock's name, which the user may read.
    pub(super) name: &'a str,
    pub(super) ttl: Duration,
}

impl Login<'_> {
    /// Runs `work`, and logs in again whenever the token is rejected meanwhile.
    pub(super) async fn maintain_during<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            never = self.maintain() => match never {},
        }
    }

    /// Logs in again if the member rejects the token. After a failure, the lock's own requests report the cause.
    pub(super) async fn refresh(&self) {
        if self.connect.user.is_none() {
            return;
        }
        let probe = RangeQuery { key: self.name.to_owned().into(), count_only: true, ..RangeQuery::default() };
        if let Err(ClientError::Refused(_) | ClientError::Store(KvError::AuthOldRevision | KvError::UserEmpty)) =
            self.store.range(Level::Strong, probe).await
            && let Ok(token) = self.connect.namespace_token(self.namespace).await
        {
            let _ = self.store.client().set_auth_token(&token);
        }
    }

    async fn maintain(&self) -> Infallible {
        if self.connect.user.is_none() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep((self.ttl / PROBES_PER_TTL).clamp(PROBE_INTERVAL_MIN, PROBE_INTERVAL_MAX)).await;
            self.refresh().await;
        }
    }
}
