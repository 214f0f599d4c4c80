//! `Namespace` is the frontend's type-erased interface to one namespace.

use crate::handle::{Answer, GroupStatus, Handle, ReadOptions, SnapshotSource, TokenRequest, TokenResult};
use bytes::Bytes;
use concur_core::{Freshness, ReadToken, SessionId, StateMachine};
use concur_peers::{Change, ChangeError};
use concur_replica::Refused;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A [`Handle`] without the type of its state machine.
pub(crate) trait Namespace: Send + Sync {
    fn read(
        &self,
        token: ReadToken,
        options: ReadOptions,
        default: Freshness,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<(Freshness, TokenResult)>;
    fn with_token(&self, token: ReadToken, operation: TokenRequest, timeout: Duration) -> BoxFuture<TokenResult>;
    fn open_session(&self, session: SessionId, timeout: Duration) -> BoxFuture<Answer>;
    fn status(&self) -> BoxFuture<Result<GroupStatus, Refused>>;
    fn change(&self, change: Change, timeout: Duration) -> BoxFuture<Answer>;
    fn snapshot_source(&self, timeout: Duration) -> BoxFuture<Result<SnapshotSource, Refused>>;
}

impl<M: StateMachine> Namespace for Handle<M> {
    fn read(
        &self,
        token: ReadToken,
        options: ReadOptions,
        default: Freshness,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<(Freshness, TokenResult)> {
        let handle = self.clone();
        Box::pin(async move { Handle::read(&handle, token, options, default, body, timeout).await })
    }

    fn with_token(&self, token: ReadToken, operation: TokenRequest, timeout: Duration) -> BoxFuture<TokenResult> {
        let handle = self.clone();
        Box::pin(async move { Handle::with_token(&handle, token, operation, timeout).await })
    }

    fn open_session(&self, session: SessionId, timeout: Duration) -> BoxFuture<Answer> {
        let handle = self.clone();
        Box::pin(async move { Handle::open_session(&handle, session, timeout).await })
    }

    fn status(&self) -> BoxFuture<Result<GroupStatus, Refused>> {
        let handle = self.clone();
        Box::pin(async move { Handle::status(&handle).await })
    }

    fn change(&self, change: Change, timeout: Duration) -> BoxFuture<Answer> {
        let handle = self.clone();
        // Retry while there is no quorum, which may be temporary. A concurrent change is reported to the caller.
        let is_transient = |reason: &ChangeError| matches!(reason, ChangeError::NoQuorum { .. });
        Box::pin(async move { handle.change_with_retry(change, timeout, is_transient).await })
    }

    fn snapshot_source(&self, timeout: Duration) -> BoxFuture<Result<SnapshotSource, Refused>> {
        let handle = self.clone();
        Box::pin(async move { Handle::snapshot_source(&handle, timeout).await })
    }
}
