//! `WriteOrder` keeps a connection's writes in arrival order while some of them wait for admission.
//!
//! Admission usually completes at once, and the write is queued in the poll that read it. It may also wait: for a quorum to confirm a
//! token, for the audit log, or for a read token. Later writes are admitted meanwhile, but are queued only after it.

use std::collections::BTreeMap;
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

impl WriteOrder {
    pub(super) fn has_waiters(&self) -> bool {
        self.waiter_count.load(Relaxed) > 0
    }

    pub(super) fn take_ticket(self: &Arc<Self>, queue_id: u64) -> Ticket {
        let position = (queue_id, self.next_number.fetch_add(1, Relaxed));
        self.waiter_count.fetch_add(1, Relaxed);

        let ticket = Ticket { order: self.clone(), position };
        ticket.waiters().insert(position, None);
        ticket
    }
}

/// A write's place in its queue. Dropping it lets the next writes proceed.
pub(super) struct Ticket {
    order: Arc<WriteOrder>,
    position: Position,
}

impl Ticket {
    pub(super) fn poll_turn(&self, cx: &Context<'_>) -> Poll<()> {
        let mut waiters = self.waiters();
        if waiters.range((self.position.0, 0)..self.position).next().is_none() {
            return Poll::Ready(());
        }
        waiters.insert(self.position, Some(cx.waker().clone()));
        Poll::Pending
    }

    fn waiters(&self) -> MutexGuard<'_, BTreeMap<Position, Option<Waker>>> {
        self.order.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut waiters = self.waiters();
        waiters.remove(&self.position);
        self.order.waiter_count.fetch_sub(1, Relaxed);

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
    use crate::scheduling::{Class, ClientConnection, admit_in_order};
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
