//! Limits on each member's processor, disk or peer link.
//!
//! A generator that shares a machine with a cluster cannot offer five times the cluster's capacity: it would only take the members' CPU
//! time. A limit lowers the capacity instead, and chooses the resource that runs out. The kernel enforces it, so it applies to any server.

mod cgroup;
mod namespace;
mod network;

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::cluster::{Cluster, ClusterOptions, DEFAULT_NODE_COUNT, SystemUnderTest};
use cgroup::{Cgroup, Quota};
use concur_bench::{BenchError, resource_usage};
use network::PrivateNetwork;

/// How long the members must write almost nothing before a quota applies.
const STARTUP_IDLE_TIME: Duration = Duration::from_millis(500);
const STARTUP_IDLE_BYTES_MAX: u64 = 256 << 10;
const STARTUP_TIME_MAX: Duration = Duration::from_secs(15);

/// A limit on one resource of each member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "resource", rename_all = "kebab-case")]
pub(crate) enum ResourceLimit {
    /// A CPU quota.
    Cpu {
        /// The share of one core.
        percent: u32,
    },
    /// A limit on disk writes.
    Disk {
        /// The write bandwidth.
        megabytes_per_second: u32,
    },
    /// A limit on the traffic to all peers together. Client traffic is not limited.
    Link {
        /// The outgoing bandwidth.
        megabits_per_second: u32,
    },
}

impl FromStr for ResourceLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (resource, amount) = text.split_once('=').map_or((text, None), |(resource, amount)| (resource, Some(amount)));
        let parse = |amount: &str| amount.parse().ok().filter(|amount| (1..=10_000).contains(amount));
        let amount = amount.map(|amount| parse(amount).ok_or("the amount must be an integer from 1 to 10,000")).transpose()?;
        match resource {
            "cpu" => Ok(Self::Cpu { percent: amount.unwrap_or(5) }),
            "disk" => Ok(Self::Disk { megabytes_per_second: amount.unwrap_or(8) }),
            "link" => Ok(Self::Link { megabits_per_second: amount.unwrap_or(20) }),
            _ => Err("expected cpu, disk or link, with an optional amount such as link=20".into()),
        }
    }
}

impl fmt::Display for ResourceLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cpu { percent } => write!(f, "{percent}% of a core"),
            Self::Disk { megabytes_per_second } => write!(f, "{megabytes_per_second} MB/s of disk writes"),
            Self::Link { megabits_per_second } => write!(f, "{megabits_per_second} Mbit/s of peer traffic"),
        }
    }
}

/// Starts a cluster under a limit, and calls `measure` on a thread that can reach it. Threads that `measure` spawns can reach it too.
pub(crate) fn with_limited_cluster<T: Send>(
    limit: Option<ResourceLimit>,
    options: ClusterOptions,
    measure: impl FnOnce(&mut Cluster) -> Result<T, BenchError> + Send,
) -> Result<T, BenchError> {
    let Some(limit) = limit else { return measure(&mut Cluster::start(options)?) };
    let setup_error = |reason: String| {
        BenchError::InvalidArgument(format!(
            "cannot limit each member to {limit}: {reason}; a limit needs Linux and root, so run as root or omit --limit"
        ))
    };
    let quota = match limit {
        ResourceLimit::Cpu { percent } => Quota::Cpu { percent },
        ResourceLimit::Disk { megabytes_per_second } => Quota::DiskWrites {
            dir: options.dir.parent().unwrap_or(options.dir),
            bytes_per_second: u64::from(megabytes_per_second) * 1_000_000,
        },
        ResourceLimit::Link { megabits_per_second } => {
            let measure_in_network = || {
                let network = PrivateNetwork::enter(DEFAULT_NODE_COUNT, megabits_per_second).map_err(setup_error)?;
                measure(&mut Cluster::start_on_hosts(ClusterOptions { system: &without_tls(options.system), ..options }, &network.hosts())?)
            };
            return std::thread::scope(|scope| scope.spawn(measure_in_network).join().expect("the measurement does not panic"));
        }
    };
    let cgroups = (0..DEFAULT_NODE_COUNT).map(|node| Cgroup::create(node, quota)).collect::<Result<Vec<_>, _>>().map_err(setup_error)?;
    // The cluster is dropped first, because only an empty cgroup can be removed.
    let mut cluster = Cluster::start(options)?;
    wait_for_startup_writes(&cluster.pids());
    cgroups.iter().zip(cluster.pids()).try_for_each(|(cgroup, pid)| cgroup.add_process(pid)).map_err(setup_error)?;
    measure(&mut cluster)
}

/// Gives each process `percent` of one core while `measure` runs. That must end the processes, because only an empty cgroup can be removed.
/// It first waits until the processes have preallocated their logs.
///
/// # Errors
///
/// Fails without the right to create cgroups.
pub fn with_cpu_quotas<T>(pids: &[u32], percent: u32, measure: impl FnOnce() -> T) -> Result<T, String> {
    wait_for_startup_writes(pids);
    let quota = Quota::Cpu { percent: percent.max(1) };
    let cgroups = (0..pids.len()).map(|node| Cgroup::create(node, quota)).collect::<Result<Vec<_>, _>>()?;
    cgroups.iter().zip(pids).try_for_each(|(cgroup, &pid)| cgroup.add_process(pid))?;
    Ok(measure())
}

/// New members preallocate log files in the background. Under a quota, that would last through the measurement of the capacity.
fn wait_for_startup_writes(pids: &[u32]) {
    let (deadline, written_bytes) = (Instant::now() + STARTUP_TIME_MAX, || resource_usage::written_bytes(pids).unwrap_or_default());
    while Instant::now() < deadline {
        let earlier_bytes = written_bytes();
        std::thread::sleep(STARTUP_IDLE_TIME);
        if written_bytes() <= earlier_bytes + STARTUP_IDLE_BYTES_MAX {
            return;
        }
    }
}

/// Allows plain connections on addresses other than loopback, which Concur otherwise rejects.
fn without_tls(system: &SystemUnderTest) -> SystemUnderTest {
    let mut system = system.clone();
    if system.leading_args == ["serve"] && !system.trailing_args.iter().any(|arg| arg == "--insecure") {
        system.trailing_args.push("--insecure".into());
    }
    system
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amount_is_optional_and_positive() {
        assert_eq!("link".parse(), Ok(ResourceLimit::Link { megabits_per_second: 20 }));
        assert_eq!("cpu=30".parse(), Ok(ResourceLimit::Cpu { percent: 30 }));
        for invalid in ["", "memory", "disk=", "disk=0", "cpu=5%", "link=10001"] {
            assert!(invalid.parse::<ResourceLimit>().is_err(), "{invalid}");
        }
    }
}
