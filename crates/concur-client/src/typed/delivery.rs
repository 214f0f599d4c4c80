//! Delivers the effects of an outbox. The replicated claims decide who runs an effect, so a deliverer is an ordinary client.

use super::{TypedClient, TypedError, Undecodable, ValueKind, checked_command, query_collection};
use crate::lock::FencingToken;
use concur_base::StateMachine;
use concur_typed::{
    CLAIMS_MAX, Claim, ClaimedEffect, CollectionQuery, EffectId, Encoded, Machine, OutboxCommand, Rejection, Typed, decode_reply,
};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// What a deliverer does after it has released an effect that it cannot decode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnUndecodable {
    Continue,
    Return,
}

/// One attempt to perform an effect. See [`TypedClient::deliver`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effect<E> {
    /// The same in every attempt, so that the outside resource can ignore duplicates.
    pub id: EffectId,
    /// Larger in every later attempt of the outbox, also after a restore, so that the resource can reject a delayed one.
    /// It restarts if the namespace is removed and created again.
    pub token: FencingToken,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// The value that the machine has pushed.
    pub value: E,
}

impl<M: Machine> TypedClient<M> {
    /// Runs `handler` for each committed effect of the [`Outbox`](super::Outbox) with this name, at least once and up to 16 at a time. It may
    /// return a follow-up command, which is applied once, together with the effect's removal.
    ///
    /// If the handler fails, panics or exceeds `timeout`, or its follow-up is rejected, the effect is retried with backoff. Any number of
    /// processes may deliver one outbox. If one dies, or drops this future, the others take its effects over after twice `timeout`.
    ///
    /// It continues through outages and upgrades. It returns only if `M` has no such outbox, or the client lacks the right to deliver it.
    ///
    /// An effect that is not an `E` never reaches the handler, and is never acknowledged. It is logged and retried, so that an upgraded
    /// process can take it over. To get the error instead, call [`deliver_until_undecodable`](Self::deliver_until_undecodable).
    pub async fn deliver<E, F>(
        &self,
        outbox: &str,
        timeout: Duration,
        handler: impl Fn(Effect<E>) -> F + Send + Sync + 'static,
    ) -> TypedError
    where
        E: DeserializeOwned,
        F: Future<Output = Result<Option<M::Command>, HandlerError>> + Send + 'static,
    {
        self.deliver_effects(outbox, timeout, handler, OnUndecodable::Continue).await
    }

    /// Like [`deliver`](Self::deliver), but also returns [`Undecodable`] at the first effect that is not an `E`. Before that, it releases
    /// the effect, and finishes its other attempts. An outdated process then no longer competes with the upgraded ones.
    pub async fn deliver_until_undecodable<E, F>(
        &self,
        outbox: &str,
        timeout: Duration,
        handler: impl Fn(Effect<E>) -> F + Send + Sync + 'static,
    ) -> TypedError
    where
        E: DeserializeOwned,
        F: Future<Output = Result<Option<M::Command>, HandlerError>> + Send + 'static,
    {
        self.deliver_effects(outbox, timeout, handler, OnUndecodable::Return).await
    }

    async fn deliver_effects<E, F>(
        &self,
        outbox: &str,
        timeout: Duration,
        handler: impl Fn(Effect<E>) -> F + Send + Sync + 'static,
        on_undecodable: OnUndecodable,
    ) -> TypedError
    where
        E: DeserializeOwned,
        F: Future<Output = Result<Option<M::Command>, HandlerError>> + Send + 'static,
    {
        let local_answer = Typed::<M>::default().query(&CollectionQuery::HasDueEffects(outbox.into()).to_query());
        if let Some(Err(rejection)) = decode_reply::<bool>(&local_answer) {
            return rejection.into();
        }

        let start_handler = Arc::new(move |Claim { id, token: (epoch, revision), attempt }, value: Encoded| {
            decode_effect(&value).map(|value| handler(Effect { id, token: FencingToken { epoch, revision }, attempt, value }))
        });
        let (lease, mut attempts) = (timeout.saturating_mul(2), JoinSet::new());
        // It restarts at 1 after a failed claim, whose reply may have been too large.
        let mut count_limit = CLAIMS_MAX;
        // A process outside the namespace's regions fails in the same way for as long as it runs.
        let mut logged_error = None;

        loop {
            if attempts.len() >= CLAIMS_MAX {
                attempts.join_next().await;
            }
            while attempts.try_join_next().is_some() {}

            let count_max = CLAIMS_MAX.saturating_sub(attempts.len()).min(count_limit);
            let (effects, claimed_at) = match self.claim_due_effects(outbox, count_max, lease).await {
                Ok(claimed) => claimed,
                Err(TypedError::Client(error)) if !error.is_transient() && (error.is_permission_denied() || error.is_unauthenticated()) => {
                    return error.into();
                }
                // Even a rejection may pass: a member may lack the namespace, or run a version without the outbox.
                Err(error) => {
                    if logged_error.as_ref() != Some(&error) {
                        tracing::warn!(outbox, "cannot claim effects, and will retry: {error}");
                        logged_error = Some(error);
                    }
                    count_limit = 1;
                    tokio::time::sleep(self.client.inner.options.backoff_max).await;
                    continue;
                }
            };
            count_limit = CLAIMS_MAX.min(count_limit + effects.len());
            logged_error = None;

            let undecodable = match on_undecodable {
                OnUndecodable::Continue => None,
                OnUndecodable::Return => effects.iter().find_map(|(_, value)| decode_effect::<E>(value).err()),
            };

            for (claim, value) in effects {
                let (client, outbox, start_handler) = (self.clone(), outbox.to_owned(), start_handler.clone());
                let run_handler = async move {
                    let lease_left = lease.checked_sub(claimed_at.elapsed()).ok_or("the claim arrived after its lease")?;
                    let handling = start_handler(claim, value)?;
                    let follow_up = tokio::time::timeout(timeout.min(lease_left), handling).await??;
                    Ok(follow_up.as_ref().map(checked_command::<M>).transpose()?.map(Encoded))
                };
                attempts.spawn(async move { client.settle(&outbox, claim, contain_panic(run_handler).await).await });
            }

            if let Some(undecodable) = undecodable {
                while attempts.join_next().await.is_some() {}
                return undecodable.into();
            }
        }
    }

    /// Also returns a time before the lease began.
    async fn claim_due_effects(
        &self,
        outbox: &str,
        count_max: usize,
        lease: Duration,
    ) -> Result<(Vec<ClaimedEffect>, Instant), TypedError> {
        let has_due_effects = query_collection(&self.client, CollectionQuery::HasDueEffects(outbox.into())).await?;
        let claim = OutboxCommand::Claim { count_max, lease_ms: u64::try_from(lease.as_millis()).unwrap_or(u64::MAX) };

        let sent_at = Instant::now();
        let effects = if has_due_effects { self.execute_encoded(claim.to_command(outbox)).await?.value } else { Vec::new() };
        Ok((effects, sent_at))
    }

    /// Reports the outcome of an attempt. If the report is lost, the lease ends and the effect runs again.
    async fn settle(&self, outbox: &str, claim: Claim, outcome: Result<Option<Encoded>, HandlerError>) {
        let error = match outcome {
            Ok(follow_up) => match self.execute_encoded::<()>(OutboxCommand::Complete(claim, follow_up).to_command(outbox)).await {
                Ok(_) | Err(TypedError::Rejected(Rejection::ClaimLost)) => return,
                Err(error) => error.into(),
            },
            Err(error) => error,
        };
        tracing::warn!(outbox, id = %claim.id, attempt = claim.attempt, "an effect has failed, and will be retried: {error}");
        let _ = self.execute_encoded::<()>(OutboxCommand::Retry(claim).to_command(outbox)).await;
    }
}

fn decode_effect<E: DeserializeOwned>(value: &Encoded) -> Result<E, Undecodable> {
    value.try_decode().map_err(|reason| Undecodable { kind: ValueKind::Effect, reason })
}

/// Runs a future in a task of its own, which ends when this future is dropped.
async fn contain_panic<T: Send + 'static>(
    future: impl Future<Output = Result<T, HandlerError>> + Send + 'static,
) -> Result<T, HandlerError> {
    JoinSet::from_iter([future]).join_next().await.ok_or("the handler has not started")??
}
