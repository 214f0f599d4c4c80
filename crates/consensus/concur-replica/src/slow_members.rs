//! `SlowMembers` finds the voters whose disk, links or processor are much slower than the others'.
//!
//! Slow writes do not show which member is at fault, and a follower's links carry too little to show their rate. So a voter whose writes are
//! slow starts a *round*: every voter sends a probe to all others, times it until a majority has acknowledged it, and broadcasts that time
//! with its sync latency. Every voter therefore reaches the same verdicts. A group with fast writes sends nothing.
//!
//! A verdict has hysteresis: it takes three bad rounds, and as many good ones clear it. If all members are equally slow or overloaded, none
//! is flagged. Neither is a member that is only far away: its links are compared with those in other regions only if they have degraded.
//!
//! A paused process measures slow syncs and probes. A voter therefore also reports its pauses, and a time that they explain is attributed to
//! its processor.

use crate::api::{Output, SlowResource};
use crate::congestion::Congestion;
use crate::context::{Context, to_millis};
use crate::proposer::congestion_window::HOLD_TIME;
use concur_base::{ReplicaId, ReplicaSet, Time};
use concur_network::{Body, MemberSpeed};
use std::collections::BTreeMap;
use std::time::Duration;

/// A member is slow if it takes this many times as long as the others, and at least the margin longer.
const SLOWDOWN_FACTOR: u32 = 4;
const SYNC_MARGIN_MS: u32 = 50;
const PROBE_MARGIN_MS: u32 = 100;
/// A sync or a probe may span this many pauses.
const PAUSES_PER_MEASUREMENT: u32 = 8;
/// The first feature level with [`Body::ProcessPause`].
const PAUSE_REPORT_LEVEL: u32 = 5;
/// The number of bad rounds that flag a member, and of good rounds that clear it.
const STRIKES_MAX: u32 = 3;
/// The size of a probe. It takes 100 ms at 20 Mbit/s.
const PROBE_BYTES_MAX: usize = 256 << 10;
/// The size of a voter's probes to all others together. They share its network interface, which is blocked meanwhile.
const ROUND_BYTES_MAX: usize = 512 << 10;
/// Under a congestion window, commits may take this long although no member has slowed down.
const CONGESTED_LATENCY_MAX: Duration = Duration::from_millis(400);
/// A round starts if every write or sync of a whole period took this long.
const SLOW_LATENCY: Duration = Duration::from_millis(50);
/// No round starts while data waits this long on the links. Its probes would measure the queues, and delay the recovery.
const QUEUE_DELAY_MAX: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_secs(2);
/// The interval between rounds while a verdict is changing. Otherwise it doubles, up to the maximum.
const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(4);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The first interval after a round that found nothing, and the interval while a member is flagged.
const ROUND_INTERVAL_STEADY: Duration = Duration::from_secs(30);
/// A measurement that is not repeated within this time is dropped, with its verdict.
const SPEED_TTL: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(crate) struct SlowMembers {
    by_voter: BTreeMap<ReplicaId, Verdict>,
    /// The pause that belongs to each voter's next report.
    announced_pauses_ms: BTreeMap<ReplicaId, u32>,
    sync_latency: Duration,
    /// The lowest commit latency of this replica's batches: in the current period, in the last period that had any, and ever.
    period_latency: Option<Duration>,
    recent_latency: Duration,
    best_latency: Option<Duration>,
    period_ends_at: Time,
    applied_count: u64,
    last_probe: Option<Probe>,
    /// The interval after a round that found nothing.
    backoff: Duration,
}

#[derive(Debug)]
struct Verdict {
    speed: MemberSpeed,
    pause_ms: u32,
    reported_at: Time,
    strikes: u32,
    slow_resource: Option<SlowResource>,
}

#[derive(Debug)]
struct Probe {
    sent_at: Time,
    /// The time that it waits behind data, which says nothing about the link.
    queue_delay: Duration,
    acks: Acks,
    /// An empty probe is sent just ahead. The time between the two is the transmission time, whatever was queued before (packet pair).
    marker_acks: Acks,
    /// The latency of writes and syncs when it was sent.
    latency: Duration,
}

/// The voters that have acknowledged a probe, and when they became a majority.
#[derive(Debug, Default)]
struct Acks {
    voters: ReplicaSet,
    majority_at: Option<Time>,
}

impl Acks {
    /// Returns whether this acknowledgement completes the majority.
    fn record(&mut self, from: ReplicaId, cx: &Context) -> bool {
        let voters = cx.settings.config.voters();
        self.voters = self.voters.with(from).with(cx.me()).intersection(voters);
        let is_complete = self.majority_at.is_none() && self.voters.len() > voters.len() / 2;
        self.majority_at = self.majority_at.or(is_complete.then_some(cx.now));
        is_complete
    }
}

impl SlowMembers {
    pub(crate) fn record_sync_latency(&mut self, latency: Duration) {
        self.sync_latency = latency;
    }

    /// Starts a round if writes are slow or a verdict is open. `commit_latency` is the lowest since the last call, if a batch was applied.
    pub(crate) fn start_round_if_due(
        &mut self,
        commit_latency: Option<Duration>,
        applied_count: u64,
        congestion: &Congestion,
        cx: &Context,
        out: &mut Output,
    ) {
        self.period_latency = self.period_latency.into_iter().chain(commit_latency).min();
        if !is_enabled(cx) || cx.now < self.period_ends_at {
            return;
        }
        self.period_ends_at = cx.now + PERIOD;
        self.by_voter.retain(|id, verdict| cx.settings.config.voters().contains(*id) && cx.now.since(verdict.reported_at) < SPEED_TTL);
        let period_latency = self.period_latency.take();
        self.recent_latency = period_latency.unwrap_or(self.recent_latency);
        self.best_latency = self.best_latency.into_iter().chain(period_latency).min();
        if std::mem::replace(&mut self.applied_count, applied_count) == applied_count {
            return; // The group is idle.
        }
        if cx.link_delays.group >= QUEUE_DELAY_MAX {
            return;
        }
        let was_saturated_within = |time: Duration| congestion.saturated_at().is_some_and(|at| cx.now.since(at) < time);
        let is_slow = was_saturated_within(PERIOD) || self.sync_latency.max(period_latency.unwrap_or_default()) >= SLOW_LATENCY;
        let is_only_congested = was_saturated_within(HOLD_TIME) && self.recent_latency < CONGESTED_LATENCY_MAX;
        let latency = if is_only_congested { self.sync_latency } else { self.latency() };
        let has_worsened = self.last_probe.as_ref().is_none_or(|probe| latency >= probe.latency * 2);
        // The first report of a round may have had nothing current to be compared with, so each is compared again.
        let is_changing = |(&id, verdict): (&ReplicaId, &Verdict)| match verdict.slow_resource {
            Some(_) => verdict.strikes < STRIKES_MAX,
            None => verdict.strikes > 0 || self.find_slow_resource(id, verdict.speed, verdict.pause_ms, cx).is_some(),
        };
        let interval = match () {
            () if self.by_voter.iter().any(is_changing) || (is_slow && has_worsened) => ROUND_INTERVAL_MIN,
            () if self.flagged().next().is_some() => ROUND_INTERVAL_STEADY,
            () if is_slow => self.backoff,
            () => return,
        };
        if self.last_probe.as_ref().is_none_or(|probe| cx.now.since(probe.sent_at) >= interval) {
            self.send_probe(true, congestion, cx, out);
        }
    }

    /// Acknowledges a voter's probe, and joins the round that it starts. If every probe asked for that, late probes would start one another
    /// for ever on slow links.
    pub(crate) fn handle_probe(
        &mut self,
        from: ReplicaId,
        id: u64,
        starts_round: bool,
        congestion: &Congestion,
        cx: &Context,
        out: &mut Output,
    ) {
        cx.send_body(ReplicaSet::one(from), true, Body::SpeedProbeAck { id }, out);
        // Several voters may start a round at about the same time.
        let has_joined = self.last_probe.as_ref().is_some_and(|probe| cx.now.since(probe.sent_at) < ROUND_INTERVAL_MIN * 3 / 4);
        if starts_round && is_enabled(cx) && !has_joined {
            self.send_probe(false, congestion, cx, out);
        }
    }

    /// Broadcasts this replica's speed once a majority has acknowledged its probe.
    pub(crate) fn handle_probe_ack(&mut self, from: ReplicaId, id: u64, congestion: &Congestion, cx: &Context, out: &mut Output) {
        let Some(probe) = &mut self.last_probe else { return };
        if id == marker_id(probe.sent_at) {
            probe.marker_acks.record(from, cx);
        }
        if id != probe.sent_at.0 || !probe.acks.record(from, cx) {
            return;
        }
        let transmission_time = probe.marker_acks.majority_at.map_or(Duration::ZERO, |at| cx.now.since(at));
        let probe_time = cx.now.since(probe.sent_at).saturating_sub(probe.queue_delay).max(transmission_time);
        let has_slowed_down = self.best_latency.is_some_and(|best_latency| self.recent_latency >= best_latency * SLOWDOWN_FACTOR);
        let is_degraded = has_slowed_down || !congestion.quorum_delay().is_zero();
        let speed = MemberSpeed { sync_ms: to_millis(self.sync_latency), probe_ms: to_millis(probe_time), is_degraded };
        let pause_ms = to_millis(cx.process_pause);
        if pause_ms > 0 && cx.settings.configuration.level >= PAUSE_REPORT_LEVEL {
            cx.send_body(cx.other_members(), true, Body::ProcessPause { pause_ms }, out);
            self.handle_pause(cx.me(), pause_ms, cx);
        }
        cx.send_body(cx.other_members(), true, Body::Speed(speed), out);
        self.handle_speed(cx.me(), speed, cx);
    }

    pub(crate) fn handle_pause(&mut self, from: ReplicaId, pause_ms: u32, cx: &Context) {
        if cx.settings.config.voters().contains(from) {
            self.announced_pauses_ms.insert(from, pause_ms);
        }
    }

    /// Compares a voter's speed with the other voters' last reports.
    pub(crate) fn handle_speed(&mut self, from: ReplicaId, speed: MemberSpeed, cx: &Context) {
        if !cx.settings.config.voters().contains(from) {
            return;
        }
        let pause_ms = self.announced_pauses_ms.remove(&from).unwrap_or(0);
        let slow_resource = self.find_slow_resource(from, speed, pause_ms, cx);
        let verdict =
            self.by_voter.entry(from).or_insert(Verdict { speed, pause_ms, reported_at: cx.now, strikes: 0, slow_resource: None });
        (verdict.speed, verdict.pause_ms, verdict.reported_at) = (speed, pause_ms, cx.now);
        verdict.strikes = if slow_resource.is_some() { (verdict.strikes + 1).min(STRIKES_MAX) } else { verdict.strikes.saturating_sub(1) };
        if verdict.strikes == 0 || verdict.strikes == STRIKES_MAX {
            verdict.slow_resource = slow_resource;
        }
    }

    /// The voters that are flagged as slow.
    pub(crate) fn flagged(&self) -> impl Iterator<Item = (ReplicaId, SlowResource)> {
        self.by_voter.iter().filter_map(|(&id, verdict)| Some((id, verdict.slow_resource?)))
    }

    /// The voters that are flagged, or were slow in a recent round.
    pub(crate) fn suspects(&self) -> ReplicaSet {
        self.by_voter.iter().filter(|(_, verdict)| verdict.strikes > 0).map(|(&id, _)| id).collect()
    }

    /// The sum of a voter's sync time and probe time, if it has reported them.
    pub(crate) fn slowness_ms(&self, id: ReplicaId) -> Option<u32> {
        self.by_voter.get(&id).map(|verdict| verdict.speed.sync_ms.saturating_add(verdict.speed.probe_ms))
    }

    fn send_probe(&mut self, starts_round: bool, congestion: &Congestion, cx: &Context, out: &mut Output) {
        let (queue_delay, latency) = (congestion.quorum_delay(), self.latency());
        self.last_probe = Some(Probe { sent_at: cx.now, queue_delay, acks: Acks::default(), marker_acks: Acks::default(), latency });
        self.backoff = (self.backoff * 2).clamp(ROUND_INTERVAL_STEADY, ROUND_INTERVAL_MAX);
        out.trace_notes.push(("speed probe sent", None));
        let others = cx.settings.config.others();
        let probe_bytes = PROBE_BYTES_MAX.min(ROUND_BYTES_MAX / others.len().max(1));
        for (id, starts_round, padding_bytes) in [(marker_id(cx.now), starts_round, 0), (cx.now.0, false, probe_bytes)] {
            cx.send_body(others, false, Body::SpeedProbe { id, starts_round, padding: vec![0; padding_bytes].into() }, out);
        }
    }

    fn latency(&self) -> Duration {
        self.recent_latency.max(self.sync_latency).max(SLOW_LATENCY / 2)
    }

    fn find_slow_resource(&self, id: ReplicaId, speed: MemberSpeed, pause_ms: u32, cx: &Context) -> Option<SlowResource> {
        let region_of = |id: ReplicaId| cx.settings.configuration.member(id).map(|member| &member.region);
        let others = self.by_voter.iter().filter(|(other, _)| **other != id);
        let comparable = others.clone().filter(|(other, _)| speed.is_degraded || region_of(**other) == region_of(id));
        let (resource, time_ms) = if is_outlier(speed.sync_ms, others.clone().map(|(_, verdict)| verdict.speed.sync_ms), SYNC_MARGIN_MS) {
            (SlowResource::Disk, speed.sync_ms)
        } else if is_outlier(speed.probe_ms, comparable.map(|(_, verdict)| verdict.speed.probe_ms), PROBE_MARGIN_MS) {
            (SlowResource::Link, speed.probe_ms)
        } else {
            return None;
        };
        if time_ms > pause_ms.saturating_mul(PAUSES_PER_MEASUREMENT) {
            return Some(resource);
        }
        is_outlier(pause_ms, others.map(|(_, verdict)| verdict.pause_ms), 0).then_some(SlowResource::Processor)
    }
}

fn marker_id(sent_at: Time) -> u64 {
    !sent_at.0
}

fn is_enabled(cx: &Context) -> bool {
    cx.settings.detects_slow_members && cx.handles_gray_failures() && cx.lifecycle.is_voter() && cx.settings.config.voters().len() > 1
}

/// Whether a time is far above the median of the others.
fn is_outlier(time_ms: u32, others_ms: impl Iterator<Item = u32>, margin_ms: u32) -> bool {
    let mut others_ms: Vec<u32> = others_ms.collect();
    others_ms.sort_unstable();
    let median_ms = others_ms.get(others_ms.len() / 2);
    median_ms.is_some_and(|median_ms| time_ms >= median_ms.saturating_mul(SLOWDOWN_FACTOR).max(median_ms.saturating_add(margin_ms)))
}
