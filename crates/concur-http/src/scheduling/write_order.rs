//! `WriteOrder` keeps a connection's writes in arrival order while some of them wait for admission.
//!
//! Admission usually completes at once, and the write is queued in the poll that read it. It may also wait: for a quorum to confirm a
//! token, for the audit log, or for a read token. Later writes are admitted meanwhile, but are queued only after it.

use super::scheduler::{ClientConnection, with_current_task};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// A queue's id, and a number that rises with each write.
type Position = (u64, u64);

/// The writes of one connection that are not queued yet. The limit on its streams bounds them.
#[derive(Debug, Default)]
pub(super) struct WriteOrder {
    /// A write has a waker while it is admitted and waits for its turn.
    waiters: Mutex<BTreeMap<Position, Option<Waker>>>,
    /// The size of `waiters`, so that other writes take no lock.
    waiter_count: AtomicUsize,
    next_number: AtomicU64,
}

/// Awaits a write's `admission`, and then the current connection's earlier writes to the same queue. The caller must run in the
/// connection's task, and must queue the write before its next `await`.
///
/// `queue_id` is called only if a write has to wait. It names the namespace, so that an outage of one delays no other, or returns `None`
/// for a request that may overtake others.
///
/// # Errors
///
/// Returns the error of `admission` at once.
pub async fn admit_in_order<T, E>(
    mut admission: Pin<&mut impl Future<Output = Result<T, E>>>,
    queue_id: impl FnOnce() -> Option<u64>,
) -> Result<T, E> {
    let first_poll = poll_fn(|cx| Poll::Ready(admission.as_mut().poll(cx))).await?;
    let has_waiters = || with_current_task(|task| task.connection.write_order.waiter_count.load(Relaxed) > 0) == Some(true);
    let ticket = (first_poll.is_pending() || has_waiters()).then(queue_id).flatten().and_then(Ticket::take);

    let admitted = match first_poll {
        Poll::Ready(admitted) => admitted,
        Poll::Pending => admission.await?,
    };
    if let Some(ticket) = &ticket {
        poll_fn(|cx| ticket.poll_turn(cx)).await;
    }
    Ok(admitted)
}

/// A write's place in its queue. Dropping it lets the next writes proceed.
struct Ticket {
    connection: Arc<ClientConnection>,
    position: Position,
}

impl Ticket {
    fn take(queue_id: u64) -> Option<Self> {
        let connection = ClientConnection::current()?;
        let position = (queue_id, connection.write_order.next_number.fetch_add(1, Relaxed));
        connection.write_order.waiter_count.fetch_add(1, Relaxed);

        let ticket = Self { connection, position };
        ticket.waiters().insert(position, None);
        Some(ticket)
    }

    fn poll_turn(&self, cx: &Context<'_>) -> Poll<()> {
        let mut waiters = self.waiters();
        if waiters.range((self.position.0, 0)..self.position).next().is_none() {
            return Poll::Ready(());
        }
        waiters.insert(self.position, Some(cx.waker().clone()));
        Poll::Pending
    }

    fn waiters(&self) -> MutexGuard<'_, BTreeMap<Position, Option<Waker>>> {
        self.connection.write_order.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut waiters = self.waiters();
        waiters.remove(&self.position);
        self.connection.write_order.waiter_count.fetch_sub(1, Relaxed);

        // Waking all admitted writes at the front lets the connection queue them in one poll.
        let (queue_id, _) = self.position;
        let queue = waiters.range_mut((queue_id, 0)..=(queue_id, u64::MAX));
        queue.map_while(|(_, waker)| waker.take()).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call_set::CallSet;
    use crate::scheduling::Class;
    use std::pin::pin;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn write_waits_only_for_earlier_writes_to_its_queue() {
        let queued_names = &Mutex::new(String::new());
        let write = async |name: char, queue_id: Option<u64>, admission: Option<oneshot::Receiver<()>>| {
            let admission = pin!(async { if let Some(admission) = admission { admission.await } else { Ok(()) } });
            if admit_in_order(admission, || queue_id).await.is_ok() {
                queued_names.lock().unwrap().push(name);
            }
        };
        let scenario = async {
            let mut calls = CallSet::new();
            let [(admit_a, a), (admit_b, b), (refuse_c, c)] = [(); 3].map(|()| oneshot::channel());
            for (name, admission) in [('a', Some(a)), ('b', Some(b)), ('c', Some(c)), ('d', None)] {
                calls.start(Box::pin(write(name, Some(1), admission)));
            }
            calls.start(Box::pin(write('x', Some(2), None)));
            calls.start(Box::pin(write('y', None, None)));

            admit_b.send(()).unwrap();
            drop(refuse_c);
            calls.poll_woken();
            assert_eq!(*queued_names.lock().unwrap(), "xy");

            admit_a.send(()).unwrap();
            calls.poll_woken();
            calls.start(Box::pin(write('e', Some(1), None)));
            calls.poll_woken();
            calls.poll_woken();
            assert_eq!(*queued_names.lock().unwrap(), "xyabde");
        };
        ClientConnection::new(Arc::default()).schedule(Class::Request, scenario).await;
    }
}
