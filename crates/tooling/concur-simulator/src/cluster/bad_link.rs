//! `BadLink` is one direction of a TCP connection over a path that loses packets, or that is slow.
//!
//! Such a connection loses no message. It stalls while it retransmits, each time for twice as long, and everything behind waits. That
//! hurts far more than losing the same share of the messages, which the protocols' own retries hide.

use concur_base::{Rng, Time};
use std::time::Duration;

/// Linux's shortest retransmission timeout.
const RETRANSMISSION_TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// A node closes a connection that delivers nothing for this long, and its messages are lost.
const BACKLOG_MAX: Duration = Duration::from_secs(5);

/// What is wrong with a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impairment {
    /// It loses this share of the packets, and of their acknowledgements.
    Loss {
        /// The share.
        per_million: u32,
    },
    /// It carries only so much.
    Rate {
        /// The rate.
        bytes_per_second: u32,
    },
}

#[derive(Debug)]
pub(super) struct BadLink {
    impairment: Impairment,
    /// When everything that was sent so far has passed.
    busy_until: Time,
}

impl BadLink {
    pub(super) fn new(impairment: Impairment) -> Self {
        Self { impairment, busy_until: Time::default() }
    }

    /// How much later a message arrives than on a good link, if it does.
    pub(super) fn delay(&mut self, size_bytes: usize, now: Time, rng: &mut Rng) -> Option<Duration> {
        let backlog = self.busy_until.since(now);
        if backlog >= BACKLOG_MAX {
            return None;
        }

        let own_time = match self.impairment {
            // The message travels in the packets that follow the retransmission.
            Impairment::Loss { .. } if !backlog.is_zero() => Duration::ZERO,
            Impairment::Loss { per_million } => retransmission_time(per_million, rng),
            Impairment::Rate { bytes_per_second } => Duration::from_secs(size_bytes as u64) / bytes_per_second.max(1),
        };
        self.busy_until = now + backlog + own_time;
        Some(backlog + own_time)
    }
}

fn retransmission_time(loss_per_million: u32, rng: &mut Rng) -> Duration {
    if !rng.chance(loss_per_million) {
        return Duration::ZERO;
    }

    let mut stall = RETRANSMISSION_TIMEOUT_MIN;
    while stall < BACKLOG_MAX && (rng.chance(loss_per_million) || rng.chance(loss_per_million)) {
        stall = stall * 2 + RETRANSMISSION_TIMEOUT_MIN;
    }
    stall.min(BACKLOG_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_link_queues_messages_up_to_its_backlog() {
        let mut link = BadLink::new(Impairment::Rate { bytes_per_second: 1000 });
        let delays = [(); 4].map(|()| link.delay(2000, Time(0), &mut Rng::new(1)).map(|delay| delay.as_secs()));
        assert_eq!(delays, [Some(2), Some(4), Some(6), None]);
    }

    #[test]
    fn lossy_link_stalls_and_keeps_the_order() {
        let mut link = BadLink::new(Impairment::Loss { per_million: 300_000 });
        let mut rng = Rng::new(1);
        let send_times = (0..1000).map(|index| Time(0) + Duration::from_millis(100) * index);
        let delivered = Vec::from_iter(send_times.filter_map(|now| Some((now, now + link.delay(100, now, &mut rng)?))));

        assert!(delivered.is_sorted_by_key(|&(_, arrival)| arrival));
        assert!(delivered.iter().any(|&(sent, arrival)| arrival.since(sent) > Duration::from_secs(3)));
        assert!(delivered.iter().any(|&(sent, arrival)| arrival == sent));
    }
}
