//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use super::{Answer, Consistency, Handle, Refused, Session, SnapshotSource, Stamp};
use concur_core::{Footprint, StateMachine};
use std::time::Duration;

#[doc(hidden)]
impl<M: StateMachine> Handle<M> {
    pub async fn look<T, F>(
        &self,
        level: impl Into<Consistency>,
        footprint: Footprint,
        timeout: Duration,
        read: F,
    ) -> Result<(T, Stamp), Refused>
    where
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static,
    {
        self.read_with(level, footprint, timeout, read).await
    }

    pub async fn kept(&self, timeout: Duration) -> Result<SnapshotSource, Refused> {
        self.snapshot_source(timeout).await
    }
}

#[doc(hidden)]
impl Session {
    pub async fn again<M: StateMachine>(&self, handle: &Handle<M>, timeout: Duration) -> Answer {
        self.retry(handle, timeout).await
    }
}
