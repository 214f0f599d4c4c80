//! The locks and elections of a [`Keyspace`], each in the shard of its name.

use crate::lock::leader_loop::lead;
use crate::retry::outage::retry_if_lazy;
use crate::{Client, ClientError, Keyspace, Leader, LeaderObserver, Lock, LockError, LockOptions, Store};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

impl Keyspace {
    /// Like [`Store::lock`], in the shard of the name.
    ///
    /// # Errors
    ///
    /// As for [`acquire`](Self::acquire).
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock, ClientError> {
        self.acquire(name, LockOptions::new(ttl)).await.map_err(LockError::into_client_error)
    }

    /// Like [`Store::try_lock`], in the shard of the name.
    ///
    /// # Errors
    ///
    /// As for [`acquire`](Self::acquire).
    pub async fn try_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Option<Lock>, ClientError> {
        match self.acquire(name, LockOptions::new(ttl).with_wait_time(Duration::ZERO)).await {
            Err(LockError::Busy) => Ok(None),
            result => result.map(Some).map_err(LockError::into_client_error),
        }
    }

    /// Like [`Store::acquire`], in the shard of the name. The name needs a `{tag}`, as in `eu/{billing}`, unless its route has one shard.
    ///
    /// # Errors
    ///
    /// As for [`shard`](Self::shard) and [`Store::acquire`].
    pub async fn acquire(&self, name: impl AsRef<[u8]>, options: LockOptions) -> Result<Lock, LockError> {
        let name: &Bytes = &Bytes::copy_from_slice(name.as_ref());
        let options = &options;
        let deadline = options.deadline();

        let acquire_in = move |client: Client| async move {
            match self.router.shard_handle(client).acquire_until(name, options, deadline).await {
                // The router fetches the routes again if the shard no longer exists.
                Err(LockError::Client(error)) => Err(error),
                result => Ok(result),
            }
        };
        retry_if_lazy(&self.router.options, deadline, || self.router.with_shard(name, acquire_in)).await?
    }

    /// Like [`Store::campaign`], in the shard of the name.
    ///
    /// # Errors
    ///
    /// As for [`acquire`](Self::acquire).
    pub async fn campaign(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>, options: LockOptions) -> Result<Lock, LockError> {
        self.acquire(name, options.exclusive_with(Bytes::copy_from_slice(value.as_ref()))).await
    }

    /// Like [`Store::lead`], in the shard of the name.
    ///
    /// # Errors
    ///
    /// As for that method and [`acquire`](Self::acquire).
    pub async fn lead<T, F>(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: LockOptions,
        function: impl FnMut(Arc<Lock>) -> F,
    ) -> Result<T, LockError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let name: Bytes = Bytes::copy_from_slice(name.as_ref());
        let value: Bytes = Bytes::copy_from_slice(value.as_ref());
        lead(|| self.campaign(name.clone(), value.clone(), options.clone()), function).await
    }

    /// Like [`Store::leader`], in the shard of the name.
    ///
    /// # Errors
    ///
    /// As for that method and [`get`](Self::get).
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<Leader>, ClientError> {
        let name: &Bytes = &Bytes::copy_from_slice(name.as_ref());
        self.router.with_shard(name, |client| async move { Store::of(client).leader(name.clone()).await }).await
    }

    /// Like [`Store::observe`], in the shard of the name.
    ///
    /// # Errors
    ///
    /// As for [`shard`](Self::shard), and [`ClientError::Refused`] if the name could span several shards.
    pub async fn observe(&self, name: impl AsRef<[u8]>) -> Result<LeaderObserver, ClientError> {
        let name: Bytes = Bytes::copy_from_slice(name.as_ref());
        let store = self.shard(name.clone()).await?;
        store.check_single_shard(&name).await?;
        Ok(store.observe(name))
    }
}
