//! The least TTL of a lock in a namespace that survives the loss of either of two regions.
//!
//! The store keeps a lease through a takeover, because group time stops without a quorum. Its holder cannot know that, and gives the lock
//! up one TTL after its last renewal. It renews after a third of the TTL, so the takeover must fit into the other two thirds.
//!
//! With the default timeouts, a takeover takes 6 s and the renewal 0.4 s more. That is two thirds of 9.6 s, so the least TTL is 10 s.

use concur_kv::Kv;
use concur_node::LocalReplica;
use std::time::Duration;

/// The time for a client's next attempt and its commit, once there is a leader.
const RENEWAL_TIME: Duration = Duration::from_millis(400);

/// The refusal of a lock that its holder would lose in a takeover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the lock's TTL is {ttl_s} s, but must be at least {ttl_min_s} s in this namespace, so that its holder keeps it while one region takes \
     over from the other (`survive = \"either-region\"`); use a longer TTL"
)]
pub struct LockTtlTooShort {
    pub(crate) ttl_s: u64,
    pub(crate) ttl_min_s: u64,
}

/// The least TTL in seconds, or 0 if the namespace has no takeovers. Its arbiter stays while one region serves alone.
pub(crate) fn lock_ttl_min_s(local: &LocalReplica<Kv>, directory_election: Duration) -> u64 {
    let replica = local.replica();
    let configuration = &replica.settings().configuration;
    // Until the upgrade is complete, the namespace has the cluster's timeouts, and would refuse TTLs that it accepts before and after.
    if configuration.arbiter.is_none() || configuration.level < concur_peers::SAFE_DEFAULTS_LEVEL {
        return 0;
    }

    let takeover = concur_directory::takeover_time(replica.settings().config.election, directory_election);
    // With local reads, the renewal's own decision is delayed too.
    ttl_s_that_outlasts(takeover + replica.decision_delay())
}

fn ttl_s_that_outlasts(outage: Duration) -> u64 {
    let ttl = (outage + RENEWAL_TIME) * 3 / 2;
    u64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_ttl_follows_the_slower_of_the_namespace_and_the_directory() {
        for (namespace_ms, directory_ms, ttl_min_s) in
            [(1000, 1000, 10), (1000, 2600, 10), (1000, 5000, 18), (2600, 2600, 24), (200, 200, 3)]
        {
            let takeover = concur_directory::takeover_time(Duration::from_millis(namespace_ms), Duration::from_millis(directory_ms));
            assert_eq!(ttl_s_that_outlasts(takeover), ttl_min_s, "with election timeouts of {namespace_ms} and {directory_ms} ms");
        }
    }
}
