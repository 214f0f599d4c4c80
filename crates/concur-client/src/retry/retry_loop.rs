//! The loop that repeats the attempts of a request.
//!
//! The loop owns the safety of a retry: it remembers whether an attempt may have been applied, and its [`RepeatPolicy`] decides whether
//! another may follow. A [`Failover`] decides whether a retry can help, when it starts, and which node gets it.

use crate::retry::backoff;
use std::time::Duration;

/// Whether a request may be sent again after an attempt with an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RepeatPolicy {
    /// It may, because it has no effect.
    Read,
    /// It may, because a second copy has no further effect. A command's sequence number in its session ensures that, for example.
    IdempotentWrite,
    /// It may not, because it would be applied twice.
    OnlyIfNotApplied,
}

/// What the failed attempts of one request have shown.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryState {
    policy: RepeatPolicy,
    /// The number of retries that followed a pause.
    pub(crate) backoff_count: u32,
    /// Whether any attempt may have had an effect. No later rejection clears it.
    pub(crate) may_be_applied: bool,
    /// The same for the attempts before the latest failure.
    pub(crate) had_unknown_outcome: bool,
}

/// Chooses the targets of one request's attempts.
pub(crate) trait Failover {
    /// What an attempt needs, such as a connection.
    type Target;
    /// The failure of one attempt. It becomes the request's error if the policy forbids a retry.
    type Failure: Into<Self::Error>;
    /// The request's error.
    type Error;

    /// Returns the target of the next attempt, or the request's error if none is left.
    fn choose_target(&mut self, state: RetryState) -> impl Future<Output = Result<Self::Target, Self::Error>> + Send;

    /// Whether the failed attempt certainly had no effect. The loop asks this only about writes.
    fn proves_not_applied(&self, _failure: &Self::Failure) -> bool {
        false
    }

    /// Returns the pause before the retry, if it needs one, or the request's error if a retry cannot help.
    fn handle_failure(
        &mut self,
        failure: Self::Failure,
        state: RetryState,
    ) -> impl Future<Output = Result<Option<Duration>, Self::Error>> + Send;
}

/// Makes attempts until one succeeds, the policy forbids another, or the failover gives up.
pub(crate) async fn run<S: Failover, T, F>(
    policy: RepeatPolicy,
    failover: &mut S,
    mut attempt: impl FnMut(S::Target) -> F,
) -> Result<T, S::Error>
where
    F: Future<Output = Result<T, S::Failure>>,
{
    let mut state = RetryState { policy, backoff_count: 0, may_be_applied: false, had_unknown_outcome: false };
    loop {
        let target = failover.choose_target(state).await?;
        let failure = match attempt(target).await {
            Ok(reply) => return Ok(reply),
            Err(failure) => failure,
        };

        state.had_unknown_outcome = state.may_be_applied;
        state.may_be_applied |= state.has_effect() && !failover.proves_not_applied(&failure);
        if state.may_be_applied && policy == RepeatPolicy::OnlyIfNotApplied {
            return Err(failure.into());
        }

        // Boxed, so that the future of every request stays small.
        let pause = Box::pin(failover.handle_failure(failure, state)).await?;
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
            state.backoff_count += 1;
        }
    }
}

impl RetryState {
    pub(crate) fn has_effect(self) -> bool {
        self.policy != RepeatPolicy::Read
    }

    /// The next pause of an exponential backoff.
    pub(crate) fn backoff(self, min: Duration, max: Duration) -> Duration {
        backoff(self.backoff_count, min, max)
    }
}
