//! [`ServiceRequests`] has the calls of a [`Handle`] that a node's own services use. `concur` exports the handle without them.

use super::{
    Answer, ClientId, ConfirmedResult, Consistency, GroupRequest, Handle, Refused, ReplyBudget, SessionPosition, SnapshotSource, Stamp,
};
use bytes::Bytes;
use concur_base::{Footprint, StateMachine};
use concur_peers::Change;
use std::time::Instant;
use tokio::sync::oneshot;

/// Requests with a deadline instead of a timeout. They fail as their counterparts in [`Handle`] do.
pub trait ServiceRequests<M> {
    /// Like [`Handle::execute_confirmed`], for any client. It enqueues the command before the returned future is polled.
    fn execute_as(
        &self,
        client: ClientId,
        session: Option<SessionPosition>,
        body: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = ConfirmedResult>;

    /// Like [`Handle::read_with`], at any [`Consistency`], but it catches no panic. It enqueues the read immediately, so that the returned
    /// future holds only the reply channel.
    fn start_read<T, F>(
        &self,
        consistency: Consistency,
        footprint: Footprint,
        deadline: Instant,
        read_state: F,
    ) -> impl Future<Output = Result<(T, Stamp), Refused>>
    where
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static;

    /// Like [`Handle::change`].
    fn change_until(&self, change: Change, deadline: Instant) -> impl Future<Output = Answer>;

    /// Like [`Handle::snapshot_source`].
    fn snapshot_source_until(&self, deadline: Instant) -> impl Future<Output = Result<SnapshotSource, Refused>>;

    /// Whether the node has stopped accepting requests.
    fn is_closed(&self) -> bool;
}

impl<M: StateMachine> ServiceRequests<M> for Handle<M> {
    fn execute_as(
        &self,
        client: ClientId,
        session: Option<SessionPosition>,
        body: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = ConfirmedResult> {
        let budget = ReplyBudget::of_current_task();
        let enqueue_result = self.budget.reserve(body.len()).and_then(|reservation| {
            Ok((reservation, self.enqueue(|reply| GroupRequest::Command { session, body, deadline, client, budget, reply })?))
        });
        async {
            let (_reservation, response) = enqueue_result?;
            response.await.unwrap_or(Err(Refused::Unknown))
        }
    }

    fn start_read<T, F>(
        &self,
        consistency: Consistency,
        footprint: Footprint,
        deadline: Instant,
        read_state: F,
    ) -> impl Future<Output = Result<(T, Stamp), Refused>>
    where
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static,
    {
        let make_request = |reply: oneshot::Sender<Result<(T, Stamp), Refused>>| GroupRequest::Read {
            consistency,
            footprint,
            deadline,
            callback: Box::new(move |state| {
                // Skip the work if the caller has gone away.
                if !reply.is_closed() {
                    let _ = reply.send(state.map(|(machine, stamp)| (read_state(machine), stamp)));
                }
            }),
        };
        let response = self.enqueue(make_request);
        async { response?.await.unwrap_or(Err(Refused::Unknown)) }
    }

    async fn change_until(&self, change: Change, deadline: Instant) -> Answer {
        self.send_request(|reply| GroupRequest::Change { change, epoch: None, deadline, reply }).await?
    }

    async fn snapshot_source_until(&self, deadline: Instant) -> Result<SnapshotSource, Refused> {
        // A diverged or stopped replica drops the request, which has no effect.
        self.enqueue(|reply| GroupRequest::Snapshot { deadline, reply })?.await.map_err(|_| Refused::Stopping)
    }

    fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }
}
