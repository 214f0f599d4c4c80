//! An overload run as plain data.

use crate::schedule::Schedule;
use std::fmt;
use std::time::Duration;

/// When the lease is granted and the planned writes begin. The first election is over by then.
pub(crate) const PLANNED_LOAD_START: Duration = Duration::from_secs(3);
/// When the flood and the degradation begin.
pub(crate) const DISTURBANCE_START: Duration = Duration::from_secs(6);

/// One overload run, as data.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct OverloadSchedule {
    /// The system, its ordinary clients and its other faults. The disturbance ends at [`Schedule::healed`].
    pub base: Schedule,
    /// The rate at which a machine sends, to all its peers together.
    pub link_bytes_per_s: u64,
    /// The rate at which a machine writes its log.
    pub disk_bytes_per_s: u64,
    /// [`concur_replica::Settings::batch_bytes_max`].
    pub batch_bytes_max: usize,
    /// The time to live of the lease, which a follower renews three times in that period.
    pub lease_ttl: Duration,
    /// The excess load.
    pub flood: Option<Flood>,
    /// The load that is no overload.
    pub closed_loop: Option<ClosedLoop>,
    /// The resource that is slow or missing.
    pub degradation: Option<Degradation>,
}

/// Open-loop clients: they write at a fixed rate, whether or not earlier writes were answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flood {
    /// The number of writes, without retries. They are spread evenly over the disturbance.
    pub write_count: u32,
    /// The size of a value, at least 2,000 bytes.
    pub value_bytes: usize,
    /// The timeout of each attempt.
    pub timeout: Duration,
    /// The most attempts for one write.
    pub attempts_max: u32,
    /// The number of connections among which the writes rotate.
    pub client_count: u32,
    /// Whether the writes rotate among all members. Otherwise they all go to the follower that renews the lease.
    pub reaches_all_members: bool,
}

/// Closed-loop clients, spread over all members: each waits up to 7 s for a reply, and then writes again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClosedLoop {
    /// The number of clients.
    pub client_count: u32,
    /// The size of a value.
    pub value_bytes: usize,
}

impl ClosedLoop {
    /// Clients that write throughout the disturbance.
    pub fn new(client_count: u32, value_bytes: usize) -> Self {
        Self { client_count, value_bytes }
    }
}

/// A resource that is slow or missing during the disturbance. In a leaderless group, the first machine stands for the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Degradation {
    /// Every sync takes longer.
    SlowSyncs {
        /// The affected machines.
        scope: Scope,
        /// The additional time.
        latency: Duration,
    },
    /// The machines send at a lower rate.
    SlowLinks {
        /// The affected machines.
        scope: Scope,
        /// The lower rate.
        bytes_per_s: u64,
    },
    /// The link between one follower and the leader is down, and both know it. The cut moves to each new leader.
    CutFromLeader,
    /// Messages, log records and replies cost processor time. A process that has used its quota is paused until the period ends.
    CpuQuota {
        /// The affected machines.
        scope: Scope,
        /// The processor time in each period.
        quota: Duration,
        /// The period.
        period: Duration,
    },
}

/// The machines that a [`Degradation`] affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// The machine that leads before the disturbance.
    Leader,
    /// Every machine.
    All,
}

impl OverloadSchedule {
    /// The duration of the flood and the degradation.
    pub fn disturbance_duration(&self) -> Duration {
        self.base.healed.saturating_sub(DISTURBANCE_START)
    }

    /// Whether the run also has ordinary faults or planned changes. Only safety and recovery are then checked.
    pub fn has_other_faults(&self) -> bool {
        !self.base.episodes.is_empty() || !self.base.wishes.is_empty()
    }
}

impl fmt::Display for OverloadSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { base, link_bytes_per_s, disk_bytes_per_s, batch_bytes_max, lease_ttl, flood, closed_loop, degradation } = self;
        write!(f, "{base}")?;
        writeln!(
            f,
            "  links of {link_bytes_per_s} bytes/s with a delay of {:?}",
            base.network.one_way[0].last().copied().unwrap_or_default()
        )?;
        writeln!(f, "  disks of {disk_bytes_per_s} bytes/s, batches of {batch_bytes_max} bytes, a lease of {lease_ttl:?}")?;
        flood.iter().try_for_each(|flood| writeln!(f, "  from {DISTURBANCE_START:?}: {flood:?}"))?;
        closed_loop.iter().try_for_each(|clients| writeln!(f, "  from {DISTURBANCE_START:?}: {clients:?}"))?;
        degradation.iter().try_for_each(|degradation| writeln!(f, "  from {DISTURBANCE_START:?}: {degradation:?}"))
    }
}
