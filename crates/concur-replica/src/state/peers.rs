//! A replica's knowledge of the other members, and of the group's recent progress.

use concur_core::{Frontier, Time};

/// A replica's knowledge of another member.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// The member's last reported applied frontier.
    pub(crate) executed: Option<Frontier>,
    /// The member's last reported durable frontier.
    pub(crate) stored: Option<Frontier>,
    /// The incarnation of its disk; 0 until reported.
    pub(crate) incarnation: u64,
    /// When its last message arrived.
    pub(crate) last_contact: Time,
    /// The connection broke after its last message.
    pub(crate) down: bool,
    /// It last reported that its state is not durable or not verified.
    pub(crate) has_no_durable_state: bool,
    /// The earliest time at which it may be sent another direct progress report.
    pub(crate) next_report_at: Time,
    /// The highest feature level that its release is known to support.
    pub(crate) level: u32,
}

impl Peer {
    /// Creates the record of a member that has not reported yet. Its silence counts from `now`.
    pub(crate) fn new(now: Time) -> Self {
        Self { last_contact: now, ..Self::default() }
    }
}

/// The group's applied count, sampled at the last two election timeouts.
#[derive(Debug)]
pub(crate) struct RecentProgress {
    pub(crate) sampled_at: Time,
    pub(crate) latest_count: u64,
    pub(crate) previous_count: u64,
}

impl RecentProgress {
    /// Creates a record without samples.
    pub(crate) fn new(sampled_at: Time) -> Self {
        Self { sampled_at, latest_count: u64::MAX, previous_count: u64::MAX }
    }
}

/// In a partial order, truncation does not wait for an absent voter that lags by more than this: it will install a snapshot.
pub(crate) const LAG_INSTANCES_MAX: u64 = 16_384;
