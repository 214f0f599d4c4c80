//! One namespace as the front end sees it, whatever its state machine.

use crate::handle::{Answer, GroupStatus, Handle, Kept, ReadOptions, TokenAnswer, Tokened};
use bytes::Bytes;
use concur_core::{Freshness, ReadToken, SessionId, StateMachine};
use concur_peers::{Change, ChangeError};
use concur_replica::Refused;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

type Soon<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A [`Handle`] without the type of its state machine.
pub(crate) trait Namespace: Send + Sync {
    fn read(
        &self,
        token: ReadToken,
        options: ReadOptions,
        default: Freshness,
        body: Bytes,
        timeout: Duration,
    ) -> Soon<(Freshness, TokenAnswer)>;
    fn with_token(&self, token: ReadToken, what: Tokened, timeout: Duration) -> Soon<TokenAnswer>;
    fn open_session(&self, session: SessionId, timeout: Duration) -> Soon<Answer>;
    fn status(&self) -> Soon<Result<GroupStatus, Refused>>;
    fn change(&self, change: Change, timeout: Duration) -> Soon<Answer>;
    fn kept(&self, timeout: Duration) -> Soon<Result<Kept, Refused>>;
}

impl<M: StateMachine> Namespace for Handle<M> {
    fn read(
        &self,
        token: ReadToken,
        options: ReadOptions,
        default: Freshness,
        body: Bytes,
        timeout: Duration,
    ) -> Soon<(Freshness, TokenAnswer)> {
        let handle = self.clone();
        Box::pin(async move { Handle::read(&handle, token, options, default, body, timeout).await })
    }

    fn with_token(&self, token: ReadToken, what: Tokened, timeout: Duration) -> Soon<TokenAnswer> {
        let handle = self.clone();
        Box::pin(async move { Handle::with_token(&handle, token, what, timeout).await })
    }

    fn open_session(&self, session: SessionId, timeout: Duration) -> Soon<Answer> {
        let handle = self.clone();
        Box::pin(async move { Handle::open_session(&handle, session, timeout).await })
    }

    fn status(&self) -> Soon<Result<GroupStatus, Refused>> {
        let handle = self.clone();
        Box::pin(async move { Handle::status(&handle).await })
    }

    fn change(&self, change: Change, timeout: Duration) -> Soon<Answer> {
        let handle = self.clone();
        // Retry without a quorum, which may be back in a moment. If another change is under way, tell the caller.
        let passes = |why: &ChangeError| matches!(why, ChangeError::NoQuorum { .. });
        Box::pin(async move { handle.change_patiently(change, timeout, passes).await })
    }

    fn kept(&self, timeout: Duration) -> Soon<Result<Kept, Refused>> {
        let handle = self.clone();
        Box::pin(async move { Handle::kept(&handle, timeout).await })
    }
}
