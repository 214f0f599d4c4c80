//! The counters behind the four-letter words.

use concur_core::Time;
use std::time::Duration;

/// A server's current load and its totals. The four-letter word `srst` resets the frame counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerStatistics {
    /// The open connections.
    pub connection_count: usize,
    /// The unanswered requests.
    pub outstanding_request_count: usize,
    /// The watches, counted as in ZooKeeper's `zk_watch_count`.
    pub watch_count: usize,
    /// The frames received.
    pub received_frames: u64,
    /// The frames sent.
    pub sent_frames: u64,
    /// The connections refused at a limit.
    pub rejected_connections: u64,
    /// The failed authentications.
    pub auth_failures: u64,
}

#[derive(Default)]
pub(super) struct Counters {
    pub(super) started: Option<Time>,
    pub(super) traffic: Traffic,
    pub(super) rejected_connections: u64,
    pub(super) auth_failures: u64,
}

/// The traffic of one connection, or of all.
#[derive(Default)]
pub(super) struct Traffic {
    pub(super) received: u64,
    pub(super) sent: u64,
    pub(super) last_xid: Option<i32>,
    pub(super) last_opcode: Option<i32>,
    pub(super) last_reply_at: Time,
    pub(super) last_latency: Duration,
    pub(super) latency_min: Duration,
    pub(super) latency_max: Duration,
    latency_sum: Duration,
    reply_count: u64,
}

impl Traffic {
    pub(super) fn record_reply(&mut self, xid: i32, opcode: i32, latency: Duration, now: Time) {
        if xid >= 0 {
            self.last_xid = Some(xid);
        }
        (self.last_opcode, self.last_reply_at, self.last_latency) = (Some(opcode), now, latency);
        self.latency_min = if self.reply_count == 0 { latency } else { self.latency_min.min(latency) };
        self.latency_max = self.latency_max.max(latency);
        self.latency_sum = self.latency_sum.saturating_add(latency);
        self.reply_count += 1;
    }

    pub(super) fn mean_latency_ms(&self) -> f64 {
        self.latency_sum.as_secs_f64() * 1000.0 / self.reply_count.max(1) as f64
    }
}
