//! The state that only an overload run has: its open-loop requests, its degraded machines, and the use of its links and disks.

use crate::kind::HistoryEntry;
use crate::overload::measurements::Measurements;
use crate::overload::schedule::{Degradation, OverloadSchedule, Scope};
use crate::store::LeaseId;
use bytes::Bytes;
use concur_base::{Rng, Time};
use concur_replica::{ClientId, CommandOptions, Priority};
use std::time::Duration;

/// Only messages and log writes of at least this size count as usage. Smaller ones carry no value of a flood.
pub(crate) const BULK_BYTES_MIN: usize = 2_000;

pub(crate) struct OverloadState<'a> {
    pub(crate) schedule: &'a OverloadSchedule,
    pub(crate) rng: Rng,
    pub(crate) requests: Vec<OpenLoopRequest>,
    /// The machines that led and followed when the planned writes began.
    pub(crate) leader: usize,
    pub(crate) follower: usize,
    /// The number of leadership terms until then.
    pub(crate) initial_term_count: usize,
    pub(crate) is_disturbed: bool,
    /// The machine from which `follower` is cut off.
    pub(crate) cut_leader: Option<usize>,
    pub(crate) lease: Option<LeaseId>,
    /// Every granted lease, and when it was requested.
    pub(crate) grants: Vec<(LeaseId, Time)>,
    pub(crate) next_renewal_at: Time,
    /// Each machine's usage for the planned writes, and since the disturbance began.
    pub(crate) planned_usage: Vec<Usage>,
    pub(crate) usage: Vec<Usage>,
    pub(crate) measurements: Measurements,
}

/// The bulk data that a machine has sent and logged.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) sent_bytes: u64,
    pub(crate) logged_bytes: u64,
}

/// One attempt of an overload run's own clients.
#[derive(Debug)]
pub(crate) struct OpenLoopRequest {
    pub(crate) purpose: Purpose,
    pub(crate) entry: HistoryEntry,
    /// The command, until it is answered.
    pub(crate) command: Option<Bytes>,
    /// Whether it was rejected without effect.
    pub(crate) is_rejected: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    PlannedWrite,
    FloodWrite { number: u32, attempt: u32 },
    ClosedLoopWrite { client: u32 },
    QuietWrite,
    QuietRead,
    LeaseGrant,
    LeaseRenewal,
}

impl<'a> OverloadState<'a> {
    pub(crate) fn new(schedule: &'a OverloadSchedule) -> Self {
        let usage = vec![Usage::default(); schedule.base.machine_count()];
        Self {
            schedule,
            rng: Rng::new(schedule.base.seed ^ 0x0be2_100b),
            requests: Vec::new(),
            leader: 0,
            follower: 0,
            initial_term_count: 0,
            is_disturbed: false,
            cut_leader: None,
            lease: None,
            grants: Vec::new(),
            next_renewal_at: Time(0),
            planned_usage: usage.clone(),
            usage,
            measurements: Measurements::default(),
        }
    }

    /// The time that a machine needs to send these bytes.
    pub(crate) fn send_time(&self, node: usize, bytes: usize) -> Duration {
        match self.schedule.degradation {
            Some(Degradation::SlowLinks { scope, bytes_per_s }) if self.is_degraded(scope, node) => transfer_time(bytes, bytes_per_s),
            _ => transfer_time(bytes, self.schedule.link_bytes_per_s),
        }
    }

    /// The time that a degradation adds to each sync of a machine.
    pub(crate) fn extra_sync_latency(&self, node: usize) -> Duration {
        match self.schedule.degradation {
            Some(Degradation::SlowSyncs { scope, latency }) if self.is_degraded(scope, node) => latency,
            _ => Duration::ZERO,
        }
    }

    /// The processor time that a machine may use in each period, and that period.
    pub(crate) fn cpu_quota(&self, node: usize) -> Option<(Duration, Duration)> {
        match self.schedule.degradation {
            Some(Degradation::CpuQuota { scope, quota, period }) if self.is_degraded(scope, node) => Some((quota, period)),
            _ => None,
        }
    }

    /// The machine to which this one has no connection.
    pub(crate) fn disconnected_peer(&self, node: usize) -> Option<usize> {
        let leader = self.cut_leader?;
        if node == leader { Some(self.follower) } else { (node == self.follower).then_some(leader) }
    }

    /// The options with which a node offers a request. Id 0 belongs to the ordinary clients, and id 1 to the quiet one.
    pub(crate) fn command_options(&self, index: usize) -> CommandOptions {
        let (priority, client) = match (self.requests[index].purpose, self.schedule.flood) {
            (Purpose::FloodWrite { number, .. }, Some(flood)) => (Priority::Normal, 2 + number % flood.client_count.max(1)),
            (Purpose::ClosedLoopWrite { client }, _) => (Priority::Normal, u32::MAX - client),
            (Purpose::LeaseRenewal, _) => (Priority::High, 1),
            _ => (Priority::Normal, 1),
        };
        CommandOptions { priority, client: ClientId(client.into()), ..CommandOptions::default() }
    }

    /// The requests that belong in the history of the keys.
    pub(crate) fn history(&self) -> Vec<HistoryEntry> {
        let is_of_keys = |request: &&OpenLoopRequest| !matches!(request.purpose, Purpose::LeaseGrant | Purpose::LeaseRenewal);
        self.requests.iter().filter(is_of_keys).filter(|request| !request.is_rejected).map(|request| request.entry.clone()).collect()
    }

    fn is_degraded(&self, scope: Scope, node: usize) -> bool {
        self.is_disturbed && (scope == Scope::All || node == self.leader)
    }
}

impl OpenLoopRequest {
    /// The time until its successful reply.
    pub(crate) fn latency(&self) -> Option<Duration> {
        Some(self.entry.returned_at?.since(self.entry.invoked_at))
    }

    pub(crate) fn is_quiet(&self) -> bool {
        matches!(self.purpose, Purpose::QuietWrite | Purpose::QuietRead)
    }

    pub(crate) fn node(&self) -> usize {
        usize::from(self.entry.replied_by.0)
    }
}

pub(crate) fn transfer_time(bytes: usize, bytes_per_s: u64) -> Duration {
    Duration::from_nanos(bytes as u64 * 1_000_000_000 / bytes_per_s.max(1))
}
