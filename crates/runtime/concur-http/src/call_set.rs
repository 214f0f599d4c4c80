//! `CallSet` runs the short calls of one connection inside its task.
//!
//! Unlike `FuturesUnordered`, it polls a call as soon as it is added, reuses its wakers, and does not wake the task for work that the
//! current poll completes, such as sending a response. It keeps about 100 bytes for each call of the connection's largest burst.
//!
//! It also polls calls in the order of their requests, which keeps a connection's writes in order.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};

use tokio::task::unconstrained;

/// A call that runs inside its connection's task.
pub type CallFuture<'s> = Pin<Box<dyn Future<Output = ()> + Send + 's>>;

/// The calls in flight. Each poll of the task starts with [`resume`](Self::resume), and ends with [`suspend`](Self::suspend).
pub(super) struct CallSet<'c> {
    calls: Vec<Slot<'c>>,
    started_count: u64,
    vacant_indexes: Vec<usize>,
    connection_waker: TrackedWaker,
    wakeups: Arc<Mutex<Wakeups>>,
    index_buffer: VecDeque<usize>,
}

struct Slot<'c> {
    call: Option<CallFuture<'c>>,
    sequence: u64,
    waker: TrackedWaker,
}

#[derive(Default)]
struct Wakeups {
    call_indexes: VecDeque<usize>,
    /// `None` while the task runs or is about to.
    task: Option<Waker>,
}

impl<'c> CallSet<'c> {
    pub(super) fn new() -> Self {
        let wakeups = Arc::default();
        let connection_waker = TrackedWaker::new(None, &wakeups);
        Self { calls: Vec::new(), started_count: 0, vacant_indexes: Vec::new(), connection_waker, wakeups, index_buffer: VecDeque::new() }
    }

    /// Polls the woken calls. The connection must be polled next, which answers its wakeups so far.
    pub(super) fn resume(&mut self) {
        lock(&self.wakeups).task = None;
        self.poll_woken();
        // Only here: later polls in the same slice may not look at the socket again.
        self.connection_waker.reset();
    }

    /// Polls each woken call once, oldest first. One read may wake a call for its message before an older call for the end of its stream.
    pub(super) fn poll_woken(&mut self) {
        std::mem::swap(&mut lock(&self.wakeups).call_indexes, &mut self.index_buffer);
        self.index_buffer.make_contiguous().sort_unstable_by_key(|&index| self.calls[index].sequence);
        while let Some(index) = self.index_buffer.pop_front() {
            self.poll_call(index);
        }
    }

    /// Adds a call and polls it.
    pub(super) fn start(&mut self, call: CallFuture<'c>) {
        let index = self.vacant_indexes.pop().unwrap_or_else(|| {
            self.calls.push(Slot { call: None, sequence: 0, waker: TrackedWaker::new(Some(self.calls.len()), &self.wakeups) });
            self.calls.len() - 1
        });
        self.started_count += 1;
        (self.calls[index].call, self.calls[index].sequence) = (Some(call), self.started_count);
        self.poll_call(index);
    }

    /// The context for a poll of the connection.
    pub(super) fn connection_context(&self) -> Context<'_> {
        Context::from_waker(&self.connection_waker.waker)
    }

    /// Wakes `task` as soon as a call or the connection has an unanswered wakeup.
    pub(super) fn suspend(&self, task: &Waker) {
        let mut wakeups = lock(&self.wakeups);
        wakeups.call_indexes.retain(|&index| matches!(&self.calls[index], Slot { call: Some(_), waker, .. } if waker.is_woken()));
        if wakeups.call_indexes.is_empty() && !self.connection_waker.is_woken() {
            wakeups.task = Some(task.clone());
        } else {
            drop(wakeups);
            task.wake_by_ref();
        }
    }

    fn poll_call(&mut self, index: usize) {
        let Slot { call: Some(call), waker, .. } = &mut self.calls[index] else { return };
        // Bypass Tokio's cooperative budget. Otherwise many responses would exhaust it before the write.
        if pin!(unconstrained(call)).poll(&mut waker.reset()).is_ready() {
            // `h2` may still hold the waker. The flag silences it until the next call.
            waker.state.is_woken.store(true, Ordering::Relaxed);
            self.calls[index].call = None;
            self.vacant_indexes.push(index);
        }
    }
}

struct TrackedWaker {
    state: Arc<WakerState>,
    waker: Waker,
}

struct WakerState {
    /// `None` for the connection.
    call_index: Option<usize>,
    is_woken: AtomicBool,
    wakeups: Arc<Mutex<Wakeups>>,
}

impl TrackedWaker {
    fn new(call_index: Option<usize>, wakeups: &Arc<Mutex<Wakeups>>) -> Self {
        let state = Arc::new(WakerState { call_index, is_woken: AtomicBool::new(false), wakeups: wakeups.clone() });
        Self { waker: state.clone().into(), state }
    }

    fn is_woken(&self) -> bool {
        self.state.is_woken.load(Ordering::Acquire)
    }

    fn reset(&self) -> Context<'_> {
        // This pairs with the swap in `wake_by_ref`, so the poll sees the cause of every wakeup that found the flag set.
        self.state.is_woken.swap(false, Ordering::AcqRel);
        Context::from_waker(&self.waker)
    }
}

impl Wake for WakerState {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            let mut wakeups = lock(&self.wakeups);
            wakeups.call_indexes.extend(self.call_index);
            let task = wakeups.task.take();
            drop(wakeups);
            task.into_iter().for_each(Waker::wake);
        }
    }
}

fn lock(wakeups: &Mutex<Wakeups>) -> MutexGuard<'_, Wakeups> {
    wakeups.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::Poll;
    use tokio::sync::oneshot;

    fn suspend(calls: &CallSet<'_>) -> TrackedWaker {
        let task = TrackedWaker::new(None, &Arc::default());
        calls.suspend(&task.waker);
        task
    }

    #[test]
    fn woken_calls_run_oldest_first_and_reuse_their_slots() {
        let finished = &Mutex::new(Vec::new());
        let mut calls = CallSet::new();
        for _ in 0..2 {
            let replies = [0, 1, 2].map(|number| {
                let (sender, reply) = oneshot::channel::<()>();
                calls.start(Box::pin(async move {
                    reply.await.unwrap();
                    finished.lock().unwrap().push(number);
                }));
                sender
            });
            let task = suspend(&calls);
            assert!(!task.is_woken());
            replies.into_iter().rev().for_each(|reply| reply.send(()).unwrap());
            assert!(task.is_woken());
            calls.resume();
        }
        assert_eq!((&finished.lock().unwrap()[..], calls.calls.len()), (&[0, 1, 2, 0, 1, 2][..], 3));
    }

    #[test]
    fn call_that_wakes_itself_yields_the_task_until_it_finishes() {
        let (mut calls, mut results) = (CallSet::new(), [Poll::Pending, Poll::Pending, Poll::Ready(())].into_iter());
        calls.start(Box::pin(poll_fn(move |cx| {
            cx.waker().wake_by_ref();
            results.next().unwrap()
        })));
        for is_pending in [true, true, false] {
            assert_eq!(suspend(&calls).is_woken(), is_pending);
            calls.resume();
        }
    }

    #[test]
    fn wakeup_of_the_connection_lasts_until_the_next_poll_of_the_task() {
        let mut calls = CallSet::new();
        let connection = calls.connection_context().waker().clone();
        connection.wake_by_ref();
        assert!(suspend(&calls).is_woken());
        calls.resume();
        let task = suspend(&calls);
        assert!(!task.is_woken());
        connection.wake();
        assert!(task.is_woken());
    }
}
