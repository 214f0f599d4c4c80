//! What replicas wait for besides each other: a processor, a disk, a network card.

use concur_core::Time;
use std::collections::VecDeque;
use std::time::Duration;

/// A machine. It carries one replica, or all of them.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) processor: Turns,
    pub(super) disk: Turns,
    /// When the network card has sent everything that it was given.
    card_free_at: Time,
}

impl Machine {
    pub(super) fn new(cores: usize) -> Self {
        Self { processor: Turns::new(cores), disk: Turns::new(1), card_free_at: Time(0) }
    }

    /// The network card sends something that takes so long, after all that it was given before. Returns when it has left.
    pub(super) fn send(&mut self, now: Time, takes: Duration) -> Time {
        self.card_free_at = self.card_free_at.max(now) + takes;
        self.card_free_at
    }
}

/// A resource that serves a fixed number of replicas at once, and queues the others in order.
#[derive(Debug)]
pub(super) struct Turns {
    free: usize,
    waiting: VecDeque<usize>,
}

impl Turns {
    fn new(free: usize) -> Self {
        Self { free, waiting: VecDeque::new() }
    }

    /// A replica waits for its turn.
    pub(super) fn ask(&mut self, replica: usize) {
        self.waiting.push_back(replica);
    }

    /// Whose turn it is, if there is room.
    pub(super) fn next(&mut self) -> Option<usize> {
        if self.free == 0 { None } else { self.waiting.pop_front() }
    }

    /// A turn takes time, until [`Turns::end`].
    pub(super) fn begin(&mut self) {
        self.free -= 1;
    }

    pub(super) fn end(&mut self) {
        self.free += 1;
    }

    /// A replica is gone, and waits no longer.
    pub(super) fn leave(&mut self, replica: usize) {
        self.waiting.retain(|&waiting| waiting != replica);
    }
}
