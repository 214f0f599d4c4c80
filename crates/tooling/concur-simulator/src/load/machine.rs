//! The machine resources that replicas wait for: CPUs, a disk and a network card.

use concur_base::Time;
use std::collections::VecDeque;
use std::time::Duration;

/// A machine that hosts one replica, or all of them.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) cpu: ResourceQueue,
    pub(super) disk: ResourceQueue,
    /// When the network card finishes sending its queue.
    nic_free_at: Time,
}

impl Machine {
    pub(super) fn new(cores: usize) -> Self {
        Self { cpu: ResourceQueue::new(cores), disk: ResourceQueue::new(1), nic_free_at: Time(0) }
    }

    /// Queues a transmission of this duration on the network card. Returns when it completes.
    pub(super) fn send(&mut self, now: Time, duration: Duration) -> Time {
        self.nic_free_at = self.nic_free_at.max(now) + duration;
        self.nic_free_at
    }
}

/// A resource that serves a fixed number of replicas at once, and queues the others in order.
#[derive(Debug)]
pub(super) struct ResourceQueue {
    free_units: usize,
    waiting_replicas: VecDeque<usize>,
}

impl ResourceQueue {
    fn new(free_units: usize) -> Self {
        Self { free_units, waiting_replicas: VecDeque::new() }
    }

    /// Queues a replica.
    pub(super) fn enqueue(&mut self, replica: usize) {
        self.waiting_replicas.push_back(replica);
    }

    /// The next waiting replica, if the resource has free capacity.
    pub(super) fn dequeue(&mut self) -> Option<usize> {
        if self.free_units == 0 { None } else { self.waiting_replicas.pop_front() }
    }

    /// Occupies one unit of the resource until [`ResourceQueue::release`].
    pub(super) fn acquire(&mut self) {
        self.free_units -= 1;
    }

    pub(super) fn release(&mut self) {
        self.free_units += 1;
    }

    /// Removes a stopped replica from the queue.
    pub(super) fn cancel(&mut self, replica: usize) {
        self.waiting_replicas.retain(|&queued| queued != replica);
    }
}
