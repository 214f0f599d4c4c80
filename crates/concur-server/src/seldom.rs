//! A task polls all that it waits for whenever anything wakes it. For a stop signal or a distant timer that is mostly wasted.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Polls one source of events only if that source has woken the task.
#[derive(Debug, Default)]
pub(crate) struct Seldom(Option<Arc<Signal>>);

#[derive(Debug)]
struct Signal {
    is_raised: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_raised.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl Seldom {
    /// `poll` must always poll the same source.
    #[inline]
    pub(crate) fn poll<T>(&mut self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        if self.0.as_ref().is_some_and(|signal| !signal.is_raised.load(Ordering::Acquire) && signal.task.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        self.poll_anew(cx, poll)
    }

    #[cold]
    fn poll_anew<T>(&mut self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let signal = Arc::new(Signal { is_raised: AtomicBool::new(false), task: cx.waker().clone() });
        let polled = poll(&mut Context::from_waker(&signal.clone().into()));
        self.0 = polled.is_pending().then_some(signal);
        polled
    }
}

/// The same for a future.
pub(crate) fn seldom<F: Future>(future: F) -> impl Future<Output = F::Output> + Unpin {
    let (mut future, mut seldom): (Pin<Box<F>>, _) = (Box::pin(future), Seldom::default());
    std::future::poll_fn(move |cx| seldom.poll(cx, |cx| future.as_mut().poll(cx)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task() -> Arc<Signal> {
        Arc::new(Signal { is_raised: AtomicBool::new(false), task: Waker::noop().clone() })
    }

    #[test]
    fn source_is_polled_after_its_wake_up_and_by_another_task() {
        let ((sender, mut events), mut seldom, mut polls) = (tokio::sync::mpsc::unbounded_channel(), Seldom::default(), 0);
        let tasks = [task(), task()];
        // A waker is sure to be recognised only if it is a clone itself.
        let wakers = tasks.each_ref().map(|task| Waker::from(task.clone())).clone();
        let mut poll = |task: usize| {
            let polled = seldom.poll(&Context::from_waker(&wakers[task]), |cx| {
                polls += 1;
                events.poll_recv(cx)
            });
            (polled, polls)
        };
        assert_eq!([poll(0), poll(0), poll(1), poll(1)], [1, 1, 2, 2].map(|polls| (Poll::Pending, polls)));
        sender.send('a').and(sender.send('b')).unwrap();
        assert_eq!(tasks.each_ref().map(|task| task.is_raised.load(Ordering::Relaxed)), [false, true]);
        assert_eq!([poll(1), poll(1), poll(1)], [(Poll::Ready(Some('a')), 3), (Poll::Ready(Some('b')), 4), (Poll::Pending, 5)]);
    }
}
