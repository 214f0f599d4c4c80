//! Shares a thread's time between client connections, and bounds how long they delay its other tasks.
//!
//! Tokio runs ready tasks in arrival order. The node's driver and its peer links would therefore wait behind every ready connection, and
//! a quiet client behind every request of a busy one. On a client listener, all tasks of a connection pass through a fair queue instead
//! (`fair_queue`), which admits a few milliseconds of work per turn of the event loop. `scheduler` connects that queue to Tokio.
//!
//! The functions here refer to the connection of the current task. On any other task, they behave as for an idle, anonymous connection.

mod fair_queue;
mod scheduler;

pub(crate) use fair_queue::Class;
pub(crate) use scheduler::{ClientConnection, Scheduler};

use scheduler::with_current_task;
use std::time::{Duration, Instant};

/// A request that waited in its connection for less than this is never overdue.
const BACKLOG_AGE_MIN: Duration = Duration::from_millis(100);

/// A connection's rejections are delayed if they follow each other within this interval, which is the retry delay that clients are told.
const REJECTION_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// The delay of a repeated rejection, and its delay while tasks wait for the thread.
const REJECTION_DELAY: Duration = Duration::from_millis(100);
const CONTENDED_REJECTION_DELAY: Duration = Duration::from_secs(1);

/// An id of the current connection that is unique in this process, or 0 if there is no connection.
pub fn connection_id() -> u64 {
    with_current_task(|task| task.connection.id).unwrap_or(0)
}

/// Makes `future` count against the current connection's share, for when it runs as a task of its own.
pub fn request_task<F: Future>(future: F) -> impl Future<Output = F::Output> {
    inherit_connection(Class::Request, future)
}

/// Like [`request_task`], for a task that produces a long response, such as watch events. It yields to requests.
pub fn bulk_task<F: Future>(future: F) -> impl Future<Output = F::Output> {
    inherit_connection(Class::Bulk, future)
}

/// Like [`bulk_task`] if the current task sends a long response, and otherwise like [`request_task`].
pub fn same_class_task<F: Future>(future: F) -> impl Future<Output = F::Output> {
    inherit_connection(with_current_task(|task| task.class.get()).unwrap_or(Class::Request), future)
}

/// Makes the current task yield to requests from now on, because it sends a long response.
pub fn mark_bulk() {
    set_class(Class::Bulk);
}

/// Whether the requests that the connection delivers now have already waited in it for half of `timeout`. The caller must then reject
/// its request: serving such requests in order would complete each of them after its client has given up.
pub fn is_overdue(timeout: impl FnOnce() -> Duration) -> bool {
    let is_overdue = with_current_task(|task| {
        let age = task.connection.backlog_age();
        let is_overdue = age >= BACKLOG_AGE_MIN && age >= timeout() / 2;
        task.connection.record_request(is_overdue);
        is_overdue
    });
    is_overdue.unwrap_or(false)
}

/// Delays a rejection for overload if the connection had another one just before. This slows down a client that retries at once, and,
/// unlike pausing the connection, does not hold up its lease renewals and pings. The response still arrives before `deadline`.
pub async fn pace_rejection(deadline: Instant) {
    let now = Instant::now();
    let delay = with_current_task(|task| {
        let since_previous = task.connection.record_rejection(now);
        rejection_delay(since_previous, task.connection.is_thread_contended(), deadline.saturating_duration_since(now))
    });
    if let Some(delay) = delay.flatten() {
        tokio::time::sleep(delay).await;
    }
}

fn rejection_delay(since_previous: Option<Duration>, is_contended: bool, time_left: Duration) -> Option<Duration> {
    let delay = if is_contended { CONTENDED_REJECTION_DELAY } else { REJECTION_DELAY };
    since_previous.filter(|interval| *interval < REJECTION_INTERVAL_MIN).map(|_| delay.min(time_left / 2))
}

pub(crate) fn set_class(class: Class) {
    with_current_task(|task| task.class.set(class));
}

fn inherit_connection<F: Future>(class: Class, future: F) -> impl Future<Output = F::Output> {
    match with_current_task(|task| task.connection.clone()) {
        Some(connection) => futures_util::future::Either::Left(connection.schedule(class, future)),
        None => futures_util::future::Either::Right(Box::pin(future)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_repeated_rejections_are_delayed_and_never_past_the_deadline() {
        let soon = Some(Duration::from_millis(1));
        assert_eq!(rejection_delay(None, true, SECOND), None);
        assert_eq!(rejection_delay(Some(REJECTION_INTERVAL_MIN), true, SECOND), None);
        assert_eq!(rejection_delay(soon, false, SECOND), Some(REJECTION_DELAY));
        assert_eq!(rejection_delay(soon, true, 5 * SECOND), Some(CONTENDED_REJECTION_DELAY));
        assert_eq!(rejection_delay(soon, true, SECOND), Some(SECOND / 2));
    }

    #[tokio::test]
    async fn spawned_tasks_keep_their_connection() {
        let scheduler = Arc::new(Scheduler::default());
        let ids = || async { (connection_id(), tokio::spawn(bulk_task(async { connection_id() })).await.unwrap()) };
        let first = ClientConnection::new(scheduler.clone()).schedule(Class::Request, ids()).await;
        let second = ClientConnection::new(scheduler).schedule(Class::Request, ids()).await;
        assert!(first.0 != 0 && first.0 == first.1 && second.0 == second.1 && first != second, "{first:?}, {second:?}");
        assert_eq!(ids().await, (0, 0));
    }

    #[tokio::test]
    async fn request_is_overdue_after_half_of_its_timeout() {
        for (age_ms, timeout_ms, expected) in [(0, 0, false), (99, 10, false), (499, 1000, false), (500, 1000, true)] {
            let connection = ClientConnection::new(Arc::default());
            connection.set_backlog_age(Duration::from_millis(age_ms));
            let check = async { is_overdue(|| Duration::from_millis(timeout_ms)) };
            assert_eq!(connection.clone().schedule(Class::Request, check).await, expected, "{age_ms} of {timeout_ms} ms");
            assert_eq!(connection.take_overdue_surplus() > 0, expected);
        }
    }
}
