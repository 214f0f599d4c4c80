//! `WakeGate` polls a future only after its own waker has fired.
//!
//! A task normally polls all its event sources whenever any of them wakes it. For a stop signal or a distant timer, most of those polls are
//! wasted.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Polls one source of events only if that source has woken the task.
#[derive(Debug, Default)]
pub(crate) struct WakeGate(Option<Arc<GateWaker>>);

#[derive(Debug)]
struct GateWaker {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for GateWaker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl WakeGate {
    /// `poll` must always poll the same source.
    #[inline]
    pub(crate) fn poll<T>(&mut self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        if self.0.as_ref().is_some_and(|gate_waker| !gate_waker.is_woken.load(Ordering::Acquire) && gate_waker.task.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        self.poll_source(cx, poll)
    }

    #[cold]
    fn poll_source<T>(&mut self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let gate_waker = Arc::new(GateWaker { is_woken: AtomicBool::new(false), task: cx.waker().clone() });
        let polled = poll(&mut Context::from_waker(&gate_waker.clone().into()));
        self.0 = polled.is_pending().then_some(gate_waker);
        polled
    }
}

/// Wraps a future in a [`WakeGate`].
pub(crate) fn gated<F: Future>(future: F) -> impl Future<Output = F::Output> + Unpin {
    let (mut future, mut gate): (Pin<Box<F>>, _) = (Box::pin(future), WakeGate::default());
    std::future::poll_fn(move |cx| gate.poll(cx, |cx| future.as_mut().poll(cx)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task() -> Arc<GateWaker> {
        Arc::new(GateWaker { is_woken: AtomicBool::new(false), task: Waker::noop().clone() })
    }

    #[test]
    fn source_is_polled_only_after_waking_or_a_task_change() {
        let ((sender, mut events), mut gate, mut polls) = (tokio::sync::mpsc::unbounded_channel(), WakeGate::default(), 0);
        let tasks = [task(), task()];
        // `will_wake` reliably recognises a waker only if that waker is itself a clone.
        let wakers = tasks.each_ref().map(|task| Waker::from(task.clone())).clone();
        let mut poll = |task: usize| {
            let polled = gate.poll(&Context::from_waker(&wakers[task]), |cx| {
                polls += 1;
                events.poll_recv(cx)
            });
            (polled, polls)
        };
        assert_eq!([poll(0), poll(0), poll(1), poll(1)], [1, 1, 2, 2].map(|polls| (Poll::Pending, polls)));
        sender.send('a').and(sender.send('b')).unwrap();
        assert_eq!(tasks.each_ref().map(|task| task.is_woken.load(Ordering::Relaxed)), [false, true]);
        assert_eq!([poll(1), poll(1), poll(1)], [(Poll::Ready(Some('a')), 3), (Poll::Ready(Some('b')), 4), (Poll::Pending, 5)]);
    }
}
