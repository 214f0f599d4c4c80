//! `Scheduler` applies a [`FairQueue`] to the Tokio tasks of one thread.
//!
//! Each task asks the queue before it is polled, and is charged afterwards. While tasks wait, one more task counts the turns: it yields,
//! so that Tokio polls the sockets and runs the other ready tasks, and then wakes the next tasks in the queue.

use super::counters::ConnectionCounters;
use super::fair_queue::{Account, Class, FairQueue, Ticket};
use super::read_throttle::ReadThrottle;
use super::utilization::Utilization;
use super::write_order::WriteOrder;
use crate::ResponseBudget;
use std::cell::Cell;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

tokio::task_local! {
    static CURRENT_TASK: TaskContext;
}

/// The scheduler of one thread's client connections.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    state: Mutex<State>,
    read_throttle: Mutex<ReadThrottle<Waker>>,
}

#[derive(Debug, Default)]
struct State {
    queue: FairQueue<Waker>,
    /// Whether the task that counts turns exists.
    is_counting_turns: bool,
    last_poll_ended_at: Option<Instant>,
    utilization: Utilization,
}

/// The state that the tasks of one connection share.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    pub(crate) id: u64,
    /// Set after the TLS handshake, before the first request.
    pub(crate) origin: std::sync::OnceLock<super::ClientOrigin>,
    /// Set once the connection uses HTTP/2.
    pub(crate) duplex_limits: std::sync::OnceLock<Arc<crate::duplex_limits::DuplexLimits>>,
    pub(crate) response_budget: ResponseBudget,
    pub(super) write_order: Arc<WriteOrder>,
    scheduler: Arc<Scheduler>,
    account: Mutex<Account>,
    counters: Mutex<ConnectionCounters>,
}

/// The connection and the class of a scheduled task.
pub(super) struct TaskContext {
    pub(super) connection: Arc<ClientConnection>,
    pub(super) class: Cell<Class>,
}

/// Calls `f` with the current task's context, if the task is scheduled.
pub(super) fn with_current_task<T>(f: impl FnOnce(&TaskContext) -> T) -> Option<T> {
    CURRENT_TASK.try_with(f).ok()
}

impl ClientConnection {
    pub(crate) fn new(scheduler: Arc<Scheduler>) -> Arc<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self {
            id,
            origin: std::sync::OnceLock::new(),
            duplex_limits: std::sync::OnceLock::new(),
            response_budget: ResponseBudget::default(),
            write_order: Arc::default(),
            scheduler,
            account: Mutex::default(),
            counters: Mutex::default(),
        })
    }

    /// The connection of the current task.
    pub(crate) fn current() -> Option<Arc<Self>> {
        with_current_task(|task| task.connection.clone())
    }

    /// Runs `future` within this connection's share of the thread.
    pub(crate) fn schedule<F: Future>(self: Arc<Self>, class: Class, future: F) -> impl Future<Output = F::Output> {
        let context = TaskContext { connection: self.clone(), class: Cell::new(class) };
        CURRENT_TASK.scope(context, ScheduledFuture { future: Box::pin(future), connection: self, ticket: None })
    }

    pub(super) fn counters(&self) -> MutexGuard<'_, ConnectionCounters> {
        lock(&self.counters)
    }

    /// Calls `f` with the thread's read throttle, and then wakes the connection that may read next.
    pub(super) fn with_read_throttle<T>(&self, f: impl FnOnce(&mut ReadThrottle<Waker>) -> T) -> T {
        let mut throttle = lock(&self.scheduler.read_throttle);
        let (result, next_reader) = (f(&mut throttle), throttle.next_reader());
        drop(throttle);
        next_reader.into_iter().for_each(Waker::wake);
        result
    }

    pub(crate) fn is_thread_busy(&self) -> bool {
        lock(&self.scheduler.state).utilization.is_busy()
    }

    pub(super) fn recent_thread_pause(&self) -> Duration {
        lock(&self.scheduler.state).utilization.recent_pause()
    }

    pub(super) fn is_thread_contended(&self) -> bool {
        lock(&self.scheduler.state).is_counting_turns
    }
}

struct ScheduledFuture<F> {
    future: Pin<Box<F>>,
    connection: Arc<ClientConnection>,
    ticket: Option<Ticket>,
}

impl<F: Future> Future for ScheduledFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, connection, ticket } = self.get_mut();
        let (class, started_at) = (CURRENT_TASK.with(|task| task.class.get()), Instant::now());
        let mut state = lock(&connection.scheduler.state);
        if let Some(ended_at) = state.last_poll_ended_at.take().filter(|_| !state.is_counting_turns) {
            state.queue.refill(started_at.saturating_duration_since(ended_at));
        }
        if !state.queue.admit(&mut lock(&connection.account), class, ticket, || cx.waker().clone()) {
            if !std::mem::replace(&mut state.is_counting_turns, true) {
                drop(state);
                tokio::spawn(count_turns(connection.scheduler.clone(), started_at));
            }
            return Poll::Pending;
        }
        drop(state);
        let result = future.as_mut().poll(cx);
        let (ended_at, mut state) = (Instant::now(), lock(&connection.scheduler.state));
        state.queue.charge(&mut lock(&connection.account), class, ended_at.saturating_duration_since(started_at));
        state.utilization.record_poll(ended_at.saturating_duration_since(started_at), ended_at);
        state.last_poll_ended_at = Some(ended_at);
        result
    }
}

impl<F> Drop for ScheduledFuture<F> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            lock(&self.connection.scheduler.state).queue.cancel(&mut lock(&self.connection.account), ticket);
        }
    }
}

/// Starts a turn whenever the thread's other tasks have run, until no task waits.
async fn count_turns(scheduler: Arc<Scheduler>, mut turn_started_at: Instant) {
    loop {
        tokio::task::yield_now().await;
        let (now, mut state) = (Instant::now(), lock(&scheduler.state));
        let released = state.queue.start_turn(now.saturating_duration_since(std::mem::replace(&mut turn_started_at, now)));
        if released.is_empty() {
            state.is_counting_turns = false;
            return;
        }
        drop(state);
        released.into_iter().for_each(Waker::wake);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_tasks_overtake_waiting_connections_which_then_run_in_order() {
        let connection = ClientConnection::new(Arc::default());
        lock(&connection.scheduler.state).queue.charge(&mut lock(&connection.account), Class::Request, Duration::from_secs(1));
        let order = Arc::new(Mutex::new(Vec::new()));
        let record = |number| {
            let order = order.clone();
            async move { lock(&order).push(number) }
        };
        let mut tasks: Vec<_> = (1..2000).map(|number| tokio::spawn(connection.clone().schedule(Class::Request, record(number)))).collect();
        tasks.insert(0, tokio::spawn(record(0)));
        for task in tasks {
            task.await.unwrap();
        }
        let order = lock(&order);
        assert!(order.iter().filter(|&&number| number != 0).copied().eq(1..2000));
        assert_ne!(order.last(), Some(&0));
    }
}
