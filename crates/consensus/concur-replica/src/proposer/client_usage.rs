//! `ClientUsage` compares the clients of an overloaded replica, so that those above their fair share are rejected first.
//!
//! Clients are hashed into a fixed number of counters, as in stochastic fair queueing (McKenney 1990), so memory does not depend on their
//! number. Nothing is counted without a backlog.

use crate::api::ClientId;
use concur_base::Time;
use std::time::Duration;

const COUNTER_BITS: u32 = 12;
/// The cost of a command in addition to its size.
const COMMAND_COST_BYTES: u64 = 256;
/// Usage halves after this time.
const HALF_LIFE: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct ClientUsage {
    /// The cost of the recently charged commands; empty until the first backlog.
    counters: Vec<u64>,
    total: u64,
    /// The number of counters above zero.
    active_count: u64,
    decayed_at: Time,
}

impl ClientUsage {
    /// The queueing delay above which a client's command is rejected: shorter for heavy clients, and longer for light ones.
    pub(super) fn delay_limit(&self, client: ClientId, target: Duration) -> Duration {
        match self.quarters_of_mean(client) {
            Some(0..2) => target * 3 / 2,
            Some(5..) => target / 2,
            _ => target,
        }
    }

    /// Whether a client uses less than half of the mean.
    pub(super) fn is_light(&self, client: ClientId) -> bool {
        matches!(self.quarters_of_mean(client), Some(0..2))
    }

    /// Whether a client uses at least twice the mean.
    pub(super) fn is_heavy(&self, client: ClientId) -> bool {
        matches!(self.quarters_of_mean(client), Some(8..))
    }

    /// Charges a client for a command.
    pub(super) fn charge(&mut self, client: ClientId, bytes: usize, now: Time) {
        self.counters.resize(1 << COUNTER_BITS, 0);
        let half_lives = now.since(self.decayed_at).as_nanos() / HALF_LIFE.as_nanos();
        if half_lives > 0 {
            self.counters
                .iter_mut()
                .for_each(|usage| *usage = Some(*usage >> half_lives.min(63)).filter(|usage| *usage >= 64).unwrap_or(0));
            self.total = self.counters.iter().sum();
            (self.active_count, self.decayed_at) = (self.counters.iter().filter(|usage| **usage > 0).count() as u64, now);
        }
        let (usage, cost) = (&mut self.counters[counter_index(client)], bytes as u64 + COMMAND_COST_BYTES);
        self.active_count += u64::from(*usage == 0);
        *usage += cost;
        self.total += cost;
    }

    fn quarters_of_mean(&self, client: ClientId) -> Option<u64> {
        let usage = self.counters.get(counter_index(client)).copied().unwrap_or(0);
        (4 * usage * self.active_count).checked_div(self.total)
    }
}

/// Fibonacci hashing, which spreads consecutive ids evenly.
fn counter_index(client: ClientId) -> usize {
    (client.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - COUNTER_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_far_below_the_mean_is_light() {
        let mut usage = ClientUsage::default();
        for (client, bytes) in [(1, 10), (2, 8_000), (3, 16_000)] {
            usage.charge(ClientId(client), bytes, Time(0));
        }
        assert_eq!([1, 2, 3].map(|client| usage.is_light(ClientId(client))), [true, false, false]);
    }
}
