//! `Proximity` finds the nearest source for a non-voter in a group that spans regions.
//!
//! The non-voter measures its round trip to every member. Until it has a measurement, members in its own region count as near. It leaves a
//! working source only for one that is clearly nearer, and avoids a source that has failed for a hold-down period, which doubles.
//!
//! It moves by choice only to a member that *precedes* it: a voter, or a non-voter with a lower id. That order has no cycle, so the feeds
//! form trees whose roots are voters. After a failure it may follow any member that is ahead; other non-voters then do not move to it.
//!
//! In a group whose members all have one region, nothing is measured, and all members are equally near.

use crate::api::Output;
use crate::context::Context;
use crate::peers::group_view::GroupView;
use concur_base::{ReplicaId, ReplicaSet, Time};
use concur_network::Body;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The feature level from which all members decode [`Body::DistanceProbe`].
const PROBE_LEVEL: u32 = 4;
/// The round trip is the minimum of this many samples, which removes queueing delays.
const SAMPLES_MAX: usize = 3;
/// The interval between probes, in election timeouts. The first rounds follow each other at the pace of feed requests.
const PROBE_INTERVAL_ELECTIONS: u32 = 5;
const INITIAL_ROUNDS: u32 = 5;
/// A member is clearly nearer if it gains this much, and a fifth of the round trip.
const GAIN_MIN: Duration = Duration::from_millis(5);
/// The first and the longest hold-down period, in election timeouts.
const HOLD_DOWN_ELECTIONS_MIN: u32 = 4;
const HOLD_DOWN_ELECTIONS_MAX: u32 = 64;

/// A non-voter's distances to the other members, and their recent failures as sources.
#[derive(Debug, Default)]
pub(super) struct Proximity {
    members: BTreeMap<ReplicaId, SourceRecord>,
    first_probe_at: Option<Time>,
    next_probe_at: Time,
    round_count: u32,
}

#[derive(Debug, Default)]
struct SourceRecord {
    round_trips: VecDeque<Duration>,
    /// When the last answered probe was sent.
    answered_probe_at: Time,
    /// Whether the member then voted, or followed a member that precedes it.
    is_upstream: bool,
    /// When it last failed as a source. It must answer a later probe before it is preferred again.
    failed_at: Time,
    hold_down: Duration,
    held_down_until: Time,
}

/// Whether this replica is a non-voter, and some member is in another region.
pub(super) fn is_distance_relevant(cx: &Context) -> bool {
    let members = &cx.settings.configuration.members;
    !cx.lifecycle.is_voter() && members.iter().any(|member| member.region != members[0].region)
}

/// Whether a member is a voter, or has a lower id than this replica.
pub(super) fn precedes(id: ReplicaId, cx: &Context) -> bool {
    cx.settings.config.voters().contains(id) || id < cx.me()
}

impl Proximity {
    pub(super) fn probe_if_due(&mut self, cx: &Context, out: &mut Output) {
        if cx.now < self.next_probe_at || cx.settings.configuration.level < PROBE_LEVEL {
            return;
        }
        let members = cx.other_members();
        self.members.retain(|id, _| members.contains(*id));
        self.first_probe_at.get_or_insert(cx.now);
        self.round_count = self.round_count.saturating_add(1);
        self.next_probe_at = cx.now + if self.round_count < INITIAL_ROUNDS { cx.settings.config.heartbeat * 2 } else { probe_interval(cx) };
        cx.send_body(members, true, Body::DistanceProbe { sent_at: cx.now.0 }, out);
    }

    /// Records a member's response. Duplicates, and responses to the probes of an earlier process, are ignored.
    pub(super) fn handle_echo(&mut self, from: ReplicaId, sent_at: Time, is_upstream: bool, cx: &Context) {
        if !cx.other_members().contains(from) || sent_at > cx.now || self.first_probe_at.is_none_or(|first| sent_at < first) {
            return;
        }
        let record = self.members.entry(from).or_default();
        if record.round_trips.is_empty() || sent_at > record.answered_probe_at {
            record.round_trips.truncate(SAMPLES_MAX - 1);
            record.round_trips.push_front(cx.now.since(sent_at));
            (record.answered_probe_at, record.is_upstream) = (sent_at, is_upstream);
        }
    }

    /// Whether the first choice should wait, because the first response will come from the nearest member. A snapshot that has begun to
    /// arrive from a far member is not restarted.
    pub(super) fn awaits_first_echo(&self, cx: &Context) -> bool {
        let has_upstream = self.members.values().any(|record| record.is_upstream);
        !has_upstream && self.first_probe_at.is_some_and(|first| cx.now.since(first) < cx.settings.config.election)
    }

    /// Starts a hold-down period for a source that has failed or lags.
    pub(super) fn hold_down(&mut self, id: ReplicaId, cx: &Context) {
        let (record, election) = (self.members.entry(id).or_default(), cx.settings.config.election);
        let period_max = election * HOLD_DOWN_ELECTIONS_MAX;
        let doubled_period = if cx.now < record.held_down_until + period_max { record.hold_down * 2 } else { Duration::ZERO };
        record.hold_down = doubled_period.clamp(election * HOLD_DOWN_ELECTIONS_MIN, period_max);
        (record.failed_at, record.held_down_until) = (cx.now, cx.now + record.hold_down);
    }

    /// Keeps the nearest of the candidates that are not held down, preferring those that are upstream. Keeps all if all are held down, so
    /// that each is tried in turn.
    pub(super) fn retain_nearest(&self, candidates: &mut Vec<ReplicaId>, cx: &Context) {
        let mut retain_if_any = |predicate: &dyn Fn(ReplicaId) -> bool| {
            let has_match = candidates.iter().any(|&id| predicate(id));
            candidates.retain(|&id| !has_match || predicate(id));
            has_match
        };
        if !retain_if_any(&|id| !self.is_held_down(id, cx)) {
            return;
        }
        retain_if_any(&|id| cx.settings.config.voters().contains(id) || self.is_upstream(id, cx));
        self.retain_by_distance(candidates, cx);
    }

    /// Keeps the nearest candidates, whatever their record as sources.
    pub(super) fn retain_by_distance(&self, candidates: &mut Vec<ReplicaId>, cx: &Context) {
        let nearest = candidates.iter().map(|&id| self.distance(id, cx)).min().unwrap_or_default();
        candidates.retain(|&id| !is_clearly_nearer(nearest, self.distance(id, cx)));
    }

    /// A caught-up member that should replace a working source: because it is clearly nearer, or because the source lags or is not
    /// upstream.
    pub(super) fn find_better_source(&self, source: ReplicaId, group: GroupView<'_>) -> Option<ReplicaId> {
        let cx = group.cx;
        let is_suitable = |id: ReplicaId| self.is_upstream(id, cx) && group.peers.get(id).is_some_and(|peer| group.is_caught_up(peer));
        let candidates: ReplicaSet = cx.other_members().iter().filter(|&id| is_suitable(id) && !self.is_held_down(id, cx)).collect();
        let best = candidates.without(source).iter().min_by_key(|&id| self.distance(id, cx))?;
        let is_downstream = !precedes(source, cx) || self.members.get(&source).is_some_and(SourceRecord::has_denied_upstream);
        (is_downstream || is_lagging(source, group) || is_clearly_nearer(self.distance(best, cx), self.distance(source, cx)))
            .then_some(best)
    }

    /// Whether a member precedes this replica, and has recently reported that its own source precedes it.
    fn is_upstream(&self, id: ReplicaId, cx: &Context) -> bool {
        let is_recent = |record: &SourceRecord| cx.now.since(record.answered_probe_at) < probe_interval(cx) * SAMPLES_MAX as u32;
        precedes(id, cx) && self.members.get(&id).is_some_and(|record| record.is_upstream && is_recent(record))
    }

    /// Whether a member has failed recently, or has not responded since.
    fn is_held_down(&self, id: ReplicaId, cx: &Context) -> bool {
        self.members.get(&id).is_some_and(|record| cx.now < record.held_down_until || record.answered_probe_at < record.failed_at)
    }

    /// The measured round trip. Without one, it is zero within this replica's region, and otherwise an election timeout.
    fn distance(&self, id: ReplicaId, cx: &Context) -> Duration {
        let region_of = |id| cx.settings.configuration.member(id).map(|member| &member.region);
        let assumed = if region_of(id) == region_of(cx.me()) { Duration::ZERO } else { cx.settings.config.election };
        self.members.get(&id).and_then(|record| record.round_trips.iter().min().copied()).unwrap_or(assumed)
    }
}

impl SourceRecord {
    fn has_denied_upstream(&self) -> bool {
        !self.round_trips.is_empty() && !self.is_upstream
    }
}

/// Whether a member has reported this epoch's progress, and is not caught up.
pub(super) fn is_lagging(id: ReplicaId, group: GroupView<'_>) -> bool {
    group.peers.get(id).is_some_and(|peer| group.lag(peer).is_some_and(|lag| lag > group.allowed_lag()))
}

fn is_clearly_nearer(round_trip: Duration, other: Duration) -> bool {
    other.saturating_sub(round_trip) > GAIN_MIN.max(other / 5)
}

fn probe_interval(cx: &Context) -> Duration {
    cx.settings.config.election * PROBE_INTERVAL_ELECTIONS
}
