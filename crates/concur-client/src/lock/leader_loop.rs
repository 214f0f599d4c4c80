//! The leader's loop, which runs a function during each term of a leadership.

use crate::error::is_restore_refusal;
use crate::{ClientError, Lock, LockError, LockOptions, Store};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// The pause before the next campaign, so that a function that fails at once does not flood the cluster.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(500);

impl Store {
    /// Campaigns in the election `name`, and calls `function` for each term. The loop outlasts outages, restores and recoveries, and may
    /// start while the cluster is down.
    ///
    /// When the lock is [lost](Lock::lost), the function's future is dropped, and the next campaign begins. The same happens if the function
    /// returns a [transient](ClientError::is_transient) error or a refusal with the [cause](ClientError::error_cause) `unavailable`, or
    /// returns after the leadership has ended. If it returns a value while the lock is [held](Lock::is_held), the loop resigns and returns
    /// that value, which may be a `Result` with the program's own error.
    ///
    /// # Errors
    ///
    /// The function's other errors, such as a missing permission, and those of [`campaign`](Self::campaign) that are not transient. The
    /// [wait time](LockOptions::wait_time) applies to each campaign.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use concur_client::{ClientError, LockError, LockOptions, Store};
    /// # use std::time::Duration;
    /// # async fn example(store: &Store) -> Result<(), LockError> {
    /// let options = LockOptions::new(Duration::from_secs(10));
    /// let schedule = store.lead("scheduler", "10.0.0.7:8080", options, |leader| async move {
    ///     let leader = &leader;
    ///     loop {
    ///         let assign = store.run(|txn| async move {
    ///             txn.require(leader).await?;
    ///             txn.put("jobs/1/worker", "w3").await
    ///         });
    ///         assign.await?;
    ///         tokio::time::sleep(Duration::from_secs(5)).await;
    ///     }
    /// });
    /// schedule.await
    /// # }
    /// ```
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
}

pub(crate) async fn lead<T, C, F>(campaign: impl Fn() -> C, mut function: impl FnMut(Arc<Lock>) -> F) -> Result<T, LockError>
where
    C: Future<Output = Result<Lock, LockError>>,
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match campaign().await {
            Ok(lock) => {
                let lock = Arc::new(lock);
                let result = run_term(&lock, function(lock.clone())).await;
                resign(lock).await;
                if let Some(result) = result {
                    return Ok(result?);
                }
            }
            Err(LockError::Client(error)) if error.is_transient() => tracing::warn!("a campaign has failed, and is repeated: {error}"),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(CAMPAIGN_DELAY).await;
    }
}

/// Returns the loop's result, or `None` if only the term has ended.
async fn run_term<T>(lock: &Lock, function: impl Future<Output = Result<T, ClientError>>) -> Option<Result<T, ClientError>> {
    let result = tokio::select! {
        biased;
        () = lock.lost() => return None,
        result = function => result,
    };
    let error = match result {
        Ok(value) => return lock.is_held().then_some(Ok(value)),
        Err(error) => error,
    };

    if ends_only_the_term(lock, &error).await {
        tracing::warn!("a leader's term has ended, and it campaigns again: {error}");
        return None;
    }
    Some(Err(error))
}

async fn ends_only_the_term(lock: &Lock, error: &ClientError) -> bool {
    if error.is_permission_denied() || error.is_own_write_conflict() {
        return false;
    }
    // The restore of another shard or namespace leaves the lock alone.
    if error.is_transient() || error.is_lock_lost() || is_restore_refusal(error) {
        return true;
    }

    // A watch or a read token may report a restore before the lock has noticed it.
    lock.bound_store().check(lock.sequencer()).await != Ok(true)
}

async fn resign(lock: Arc<Lock>) {
    match Arc::try_unwrap(lock) {
        // After a failure, the lock ends with its lease.
        Ok(lock) => drop(lock.release().await),
        // The function has passed the lock to a task, which must see the end of the term.
        Err(shared) => shared.contender.lease.abandon(),
    }
}
