//! The machine resources that replicas wait for: CPUs, a disk and a network card.

use concur_core::Time;
use std::collections::VecDeque;
use std::time::Duration;

/// A machine that hosts one replica, or all of them.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) processor: ResourceQueue,
    pub(super) disk: ResourceQueue,
    /// When the network card finishes sending its queue.
    card_free_at: Time,
}

impl Machine {
    pub(super) fn new(cores: usize) -> Self {
        Self { processor: ResourceQueue::new(cores), disk: ResourceQueue::new(1), card_free_at: Time(0) }
    }

    /// Queues a transmission of this duration on the network card. Returns when it completes.
    pub(super) fn send(&mut self, now: Time, duration: Duration) -> Time {
        self.card_free_at = self.card_free_at.max(now) + duration;
        self.card_free_at
    }
}

/// A resource that serves a fixed number of replicas at once, and queues the others in order.
#[derive(Debug)]
pub(super) struct ResourceQueue {
    free: usize,
    waiting: VecDeque<usize>,
}

impl ResourceQueue {
    fn new(free: usize) -> Self {
        Self { free, waiting: VecDeque::new() }
    }

    /// Queues a replica.
    pub(super) fn enqueue(&mut self, replica: usize) {
        self.waiting.push_back(replica);
    }

    /// The next waiting replica, if the resource has free capacity.
    pub(super) fn dequeue(&mut self) -> Option<usize> {
        if self.free == 0 { None } else { self.waiting.pop_front() }
    }

    /// Occupies one unit of the resource until [`ResourceQueue::release`].
    pub(super) fn acquire(&mut self) {
        self.free -= 1;
    }

    pub(super) fn release(&mut self) {
        self.free += 1;
    }

    /// Removes a stopped replica from the queue.
    pub(super) fn cancel(&mut self, replica: usize) {
        self.waiting.retain(|&waiting| waiting != replica);
    }
}
