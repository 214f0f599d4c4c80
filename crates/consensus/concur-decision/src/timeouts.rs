//! The timeouts that protocols with an elected role share: when a replica campaigns, and when a leader steps down.

use concur_base::{Context, Phase, Protocol, ReplicaId, ReplicaSet, Time};
use std::time::Duration;

pub(crate) const STEPPED_DOWN: &str = "stepped down without a quorum";

/// A leader steps down if its own disk makes nothing durable for this many election timeouts. One is too few, because a slow disk needs
/// several syncs in a row to start a log segment. The other voters' disks can commit meanwhile.
pub(crate) const DISK_STALL_ELECTIONS: u32 = 3;

/// Check-quorum (Ongaro's dissertation, §6.2): whether the leader has recently heard from a quorum and from itself. Its message to itself
/// is delivered only once all earlier records are durable, so a missing one means that its disk has stalled.
pub(crate) fn check_quorum(last_contacts: impl Iterator<Item = (ReplicaId, Time)> + Clone, cx: &mut Context<impl Protocol>) -> bool {
    let now = cx.now;
    let active_within =
        |timeout| last_contacts.clone().filter(|&(_, at)| now.since(at) < timeout).map(|(id, _)| id).collect::<ReplicaSet>();
    let has_quorum = cx.config.quorums.is_quorum(Phase::Accept, active_within(cx.config.election).with(cx.config.me));
    if !has_quorum {
        cx.note(STEPPED_DOWN, None);
    }
    has_quorum && active_within(cx.config.election * DISK_STALL_ELECTIONS).contains(cx.config.me)
}

/// A random election timeout, between one and two times the configured one.
pub(crate) fn random_election_timeout(cx: &mut Context<impl Protocol>) -> Duration {
    let election_timeout = cx.config.election;
    election_timeout + random_duration(cx, election_timeout)
}

/// A random duration below `limit`.
pub(crate) fn random_duration(cx: &mut Context<impl Protocol>, limit: Duration) -> Duration {
    Duration::from_nanos(cx.rng.below(u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX)))
}
