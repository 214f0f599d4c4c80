//! `LoadShedder` rejects commands before they reach the log, if they would wait too long for a batch.
//!
//! A queue is a *backlog* while each batch is full and leaves commands behind. Waiting for the batch in flight is therefore no overload,
//! however slow the disk or the network is. The shedder measures how fast a backlog drains, and so predicts each new command's wait.
//!
//! As in CoDel (Nichols and Jacobson 2012), a burst may exceed the target delay, but a standing queue may not. Unlike CoDel, the shedder
//! rejects at the entrance: accepted commands keep their order, and a rejected client learns of it immediately. Clients that use more than
//! their share are rejected at a shorter delay than the others ([`ClientUsage`]). One large command can exceed every limit, so a
//! part of the drain rate is also reserved for the clients that offer little, and for commands that are far smaller than the queued ones.

use super::client_usage::ClientUsage;
use super::command_queue::{CommandQueue, QueuedCommand};
use concur_core::Time;
use std::time::Duration;

/// How long the delay may exceed its target before commands are rejected. Rejections also continue until none was needed for this long.
const BURST_INTERVAL: Duration = Duration::from_secs(1);
/// The time over which the drain rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// One drained byte in this many is reserved for light clients.
const RESERVE_DIVISOR: usize = 8;
/// A command is small if the queued ones are on average this many times as large.
const SMALL_COMMAND_DIVISOR: usize = 16;

/// Why a command is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overload {
    /// The queueing delay has exceeded its target for too long.
    Delay,
    /// The command would wait beyond its deadline.
    Deadline,
}

#[derive(Debug, Default)]
pub(super) struct LoadShedder {
    /// The time and the size of the last batch, if it left commands behind.
    full_batch: Option<(Time, usize)>,
    /// The bytes that recent full batches carried, and the time that they took. Both are scaled down to [`RATE_WINDOW`].
    drained_bytes: u128,
    drain_time: Duration,
    /// The size of the last full batch.
    batch_bytes: usize,
    /// Since when each batch has left behind a command that had waited longer than the target.
    above_target_since: Option<Time>,
    /// Until when the target is enforced.
    sheds_until: Time,
    admitted_usage: ClientUsage,
    /// Includes rejected commands: a flooding client that is rarely admitted is not light.
    offered_usage: ClientUsage,
    /// The bytes that light clients may still add to a queue that is above their limit.
    reserve_bytes: usize,
}

impl LoadShedder {
    /// Records that a batch took `bytes` from `queue`.
    pub(super) fn record_batch(&mut self, bytes: usize, queue: &CommandQueue, target: Duration, now: Time) {
        if let Some((proposed_at, previous_bytes)) = self.full_batch.take() {
            // An election is no measure of the rate.
            self.drain_time += now.since(proposed_at).min(RATE_WINDOW);
            self.drained_bytes += previous_bytes as u128;
            if self.drain_time > RATE_WINDOW {
                self.drained_bytes = self.drained_bytes * RATE_WINDOW.as_nanos() / self.drain_time.as_nanos();
                self.drain_time = RATE_WINDOW;
            }
        }
        let reserve_bytes_max = usize::try_from(self.drained_bytes).unwrap_or(usize::MAX) / RESERVE_DIVISOR;
        self.reserve_bytes = (self.reserve_bytes + bytes / RESERVE_DIVISOR).min(reserve_bytes_max);
        let Some(oldest_queued_at) = queue.oldest_queued_at() else { return self.above_target_since = None };
        (self.full_batch, self.batch_bytes) = (Some((now, bytes)), bytes);
        self.above_target_since = (now.since(oldest_queued_at) > target).then(|| self.above_target_since.unwrap_or(now));
    }

    /// Decides whether to reject a command that arrives behind `queue`, with `time_left` for waiting.
    pub(super) fn check(
        &mut self,
        command: &QueuedCommand,
        queue: &CommandQueue,
        time_left: Duration,
        target: Duration,
        now: Time,
    ) -> Option<Overload> {
        if self.full_batch.is_none() && now >= self.sheds_until {
            return None;
        }
        let (wait, size_bytes) = (self.predicted_wait(queue.bytes()), command.item.size_bytes());
        self.offered_usage.charge(command.client, size_bytes, now);
        let has_standing_queue = self.above_target_since.is_some_and(|since| now.since(since) >= BURST_INTERVAL);
        if wait > self.admitted_usage.delay_limit(command.client, target) && (has_standing_queue || now < self.sheds_until) {
            self.sheds_until = now + BURST_INTERVAL;
            // Many clients that each send a rare large command have a low mean usage, although they cause the whole backlog.
            let is_small = size_bytes * SMALL_COMMAND_DIVISOR * queue.total_len() <= queue.bytes();
            let usage = &self.offered_usage;
            let may_use_reserve = usage.is_light(command.client) || (is_small && !usage.is_heavy(command.client));
            if size_bytes > self.reserve_bytes || !may_use_reserve {
                return Some(Overload::Delay);
            }
            self.reserve_bytes -= size_bytes;
        }
        if wait > time_left {
            return Some(Overload::Deadline);
        }
        self.admitted_usage.charge(command.client, size_bytes, now);
        None
    }

    /// How long the backlog takes to drain. Zero if the command may still fit into the next batch, or there is no measurement.
    fn predicted_wait(&self, queued_bytes: usize) -> Duration {
        let wait_ns = (queued_bytes as u128 * self.drain_time.as_nanos()).checked_div(self.drained_bytes);
        let wait_ns = wait_ns.filter(|_| queued_bytes > self.batch_bytes).unwrap_or(0);
        Duration::from_nanos(u64::try_from(wait_ns).unwrap_or(u64::MAX))
    }
}
