//! `AnyHandle` is a group's handle without the type of its state machine.

use super::{Answer, ClientId, ConfirmedTokenResult, GroupStatus, Handle, Level, ReadOptions, SnapshotSource, TokenRequest, TokenResult};
use bytes::Bytes;
use concur_base::{Epoch, Footprint, ReadToken, SessionId, StateMachine};
use concur_peers::{Change, ChangeError};
use concur_replica::Refused;
use std::any::Any;
use std::pin::Pin;
use std::time::Duration;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A [`Handle`] without the type of its state machine.
#[allow(missing_docs, reason = "each method is documented on `Handle`")]
pub trait AnyHandle: Any + Send + Sync {
    fn for_client(&self, client: ClientId) -> Box<dyn AnyHandle>;
    fn read(
        &self,
        token: ReadToken,
        options: ReadOptions,
        default_level: Level,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<(Level, TokenResult)>;
    fn with_token(&self, token: ReadToken, operation: TokenRequest, timeout: Duration) -> BoxFuture<TokenResult>;
    fn with_token_confirmed(&self, token: ReadToken, operation: TokenRequest, timeout: Duration) -> BoxFuture<ConfirmedTokenResult>;
    fn open_session(&self, session: SessionId, timeout: Duration) -> BoxFuture<Answer>;
    fn status(&self) -> BoxFuture<Result<GroupStatus, Refused>>;
    fn change(&self, change: Change, timeout: Duration) -> BoxFuture<Answer>;
    fn change_in_epoch(&self, epoch: Epoch, change: Change, timeout: Duration) -> BoxFuture<Answer>;
    fn snapshot_source(&self, timeout: Duration) -> BoxFuture<Result<SnapshotSource, Refused>>;
    /// Performs a linearizable read of the empty key, which needs a quorum even in a group that is ordered per key, and is never locked.
    fn probe_quorum(&self, timeout: Duration) -> BoxFuture<Result<(), Refused>>;
}

impl<M: StateMachine> AnyHandle for Handle<M> {
    fn for_client(&self, client: ClientId) -> Box<dyn AnyHandle> {
        Box::new(Handle::for_client(self, client))
    }

    fn read(
        &self,
        token: ReadToken,
        options: ReadOptions,
        default_level: Level,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<(Level, TokenResult)> {
        let handle = self.clone();
        Box::pin(async move { Handle::read(&handle, token, options, default_level, body, timeout).await })
    }

    fn with_token(&self, token: ReadToken, operation: TokenRequest, timeout: Duration) -> BoxFuture<TokenResult> {
        let handle = self.clone();
        Box::pin(async move { Handle::with_token(&handle, token, operation, timeout).await })
    }

    fn with_token_confirmed(&self, token: ReadToken, operation: TokenRequest, timeout: Duration) -> BoxFuture<ConfirmedTokenResult> {
        let handle = self.clone();
        Box::pin(async move { Handle::with_token_confirmed(&handle, token, operation, timeout).await })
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

    fn change_in_epoch(&self, epoch: Epoch, change: Change, timeout: Duration) -> BoxFuture<Answer> {
        let handle = self.clone();
        Box::pin(async move { Handle::change_in_epoch(&handle, epoch, change, timeout).await })
    }

    fn snapshot_source(&self, timeout: Duration) -> BoxFuture<Result<SnapshotSource, Refused>> {
        let handle = self.clone();
        Box::pin(async move { Handle::snapshot_source(&handle, timeout).await })
    }

    fn probe_quorum(&self, timeout: Duration) -> BoxFuture<Result<(), Refused>> {
        let (handle, footprint) = (self.clone(), Footprint::read(Bytes::new()));
        Box::pin(async move { handle.read_with(Level::Strong, footprint, timeout, |_| ()).await.map(drop) })
    }
}
