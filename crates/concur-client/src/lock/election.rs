//! Leader election: an exclusive lock whose holder publishes a value.

use crate::lock::{POLL_INTERVAL, log_denied_keys, wait_for_change};
use crate::{ClientError, Lock, LockError, LockOptions, Store};
use bytes::Bytes;
use concur_kv::lock::{Leader, LeaderSearch, Wakeup};
use concur_kv_api::backend::SingleStore;

/// Follows the leader of an election.
#[derive(Debug)]
pub struct LeaderObserver {
    store: Store,
    name: Bytes,
    /// The last result, once there is one.
    reported: Option<Option<Leader>>,
}

impl LeaderObserver {
    /// Returns the current leader at the first call, and then waits until the leader or its value differs. `None` means that there is no
    /// candidate. A slow caller skips to the latest state. Cancel-safe.
    ///
    /// # Errors
    ///
    /// As for [`Store::leader`]. Calling again retries.
    pub async fn next(&mut self) -> Result<Option<Leader>, ClientError> {
        loop {
            let (leader, wakeup) = self.store.find_leader(&self.name).await?;
            if self.reported.as_ref() != Some(&leader) {
                self.reported = Some(leader.clone());
                return Ok(leader);
            }
            wait_for_change(&self.store.present_shard(&self.name)?, wakeup).await;
        }
    }

    /// Like [`next`](Self::next), but waits through outages of any length. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Those of [`next`](Self::next) that are not [transient](ClientError::is_transient).
    pub async fn next_retrying(&mut self) -> Result<Option<Leader>, ClientError> {
        loop {
            match self.next().await {
                Err(error) if error.is_transient() => tokio::time::sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }
}

impl Store {
    /// Waits until this client leads the election `name`, and publishes `value` meanwhile. [`Lock::release`] resigns. Cancel-safe.
    ///
    /// # Errors
    ///
    /// As for [`acquire`](Self::acquire).
    pub async fn campaign(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>, options: LockOptions) -> Result<Lock, LockError> {
        self.acquire(name, options.exclusive_with(Bytes::copy_from_slice(value.as_ref()))).await
    }

    /// The current leader of an election: its first candidate. That candidate may not know it yet.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query), and [`ClientError::Refused`] in a namespace that is ordered per key, or for a name that could
    /// span several shards.
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<Leader>, ClientError> {
        Ok(self.find_leader(&Bytes::copy_from_slice(name.as_ref())).await?.0)
    }

    /// Follows the leader of an election.
    pub fn observe(&self, name: impl AsRef<[u8]>) -> LeaderObserver {
        LeaderObserver { store: self.clone(), name: Bytes::copy_from_slice(name.as_ref()), reported: None }
    }

    async fn find_leader(&self, name: &Bytes) -> Result<(Option<Leader>, Wakeup), ClientError> {
        let search_in = |store: Self| async move {
            store.check_single_shard(name).await?;
            store.search_leader(name).await.map_err(|error| log_denied_keys(name, error))
        };
        self.follow_growth(name, search_in).await
    }

    async fn search_leader(&self, name: &Bytes) -> Result<(Option<Leader>, Wakeup), ClientError> {
        if self.is_ordered_per_key(name).await? {
            return Err(crate::lock::needs_total_order());
        }
        let mut search = LeaderSearch::new(name.clone());
        loop {
            let reply = self.run_txn(search.request()).await?.value;
            if let Some(result) = search.advance(&reply) {
                return Ok(result);
            }
        }
    }
}
