//! `Sleep` pauses an idle group, so that it sends no messages.
//!
//! A sleeping replica stops its protocol's clock, and omits its periodic messages. It still handles every event, and all other deadlines
//! run in real time. A protocol sees only a slow clock, on which its safety must not depend, and a request needs no extra round trip.
//!
//! ```text
//!   initiator ── Propose ──▶ a member at the same position sleeps, and accepts; any other responds with Awake
//!             ◀── Accept ──  the initiator sleeps once all responsive members have accepted
//!   any member ── Awake ──▶  it has work; repeated until each member has responded
//! ```
//!
//! The *initiator* is the leader, or else the lowest responsive voter. It sleeps last, so no follower misses its heartbeats.
//!
//! The driver detects failures instead, once for all groups ([`Event::ResponsiveMembers`](crate::Event::ResponsiveMembers)). A change
//! that needs an election or a catch-up makes the replica *await a wake*, which the driver paces. So does a start.

use crate::api::Output;
use crate::context::Context;
use concur_base::{Phase, ReplicaId, ReplicaSet, Time};
use concur_network::{Body, IdlePosition, SleepMessage};
use std::time::Duration;

/// The first feature level with [`Body::Sleep`].
pub const SLEEP_LEVEL: u32 = 6;

/// How much longer than an election timeout a starved process may be silent before its sleeping groups wake.
pub const STARVATION_ALLOWANCE: Duration = Duration::from_secs(3);

/// A leaderless group with an absent voter stays awake for this many more election timeouts. Its protocol may have to replace a
/// coordinator, or take over slots, and does not report when it has.
const TAKEOVER_ELECTIONS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Sleep {
    state: State,
    /// The position at the last check; `None` if the replica had work.
    position: Option<IdlePosition>,
    /// When the replica last had work, or changed its position.
    pub(crate) active_at: Time,
    /// The members whose nodes the driver hears.
    pub(crate) responsive_members: ReplicaSet,
    /// The members that have not responded since this replica woke.
    sleeping_members: ReplicaSet,
    /// The members whose connections have changed during this sleep. The protocol learns that at the wake, because it would send messages.
    pub(crate) changed_links: ReplicaSet,
    pub(crate) awaits_wake: bool,
    /// Whether this step has found a reason to wake.
    pub(crate) must_wake: bool,
    /// The last moment at which the protocol's clock stood still, until [`Self::count_silence`] has used it.
    paused_at: Option<Time>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The replica has not been awake yet.
    Starting,
    #[default]
    Awake,
    Proposing {
        since: Time,
        awaited_members: ReplicaSet,
    },
    Asleep {
        since: Time,
    },
}

impl Sleep {
    pub(crate) fn new(cx: &Context) -> Self {
        match cx.settings.sleep_after {
            Some(_) => Self { state: State::Starting, awaits_wake: true, ..Self::default() },
            None => Self::default(),
        }
    }

    pub(crate) fn is_starting(&self) -> bool {
        self.state == State::Starting
    }

    pub(crate) fn is_asleep(&self) -> bool {
        matches!(self.state, State::Asleep { .. })
    }

    /// Whether the protocol's clock is paused.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_starting() || self.is_asleep()
    }

    /// Whether no member is meant to sleep.
    pub(crate) fn is_awake(&self) -> bool {
        self.state == State::Awake
    }

    /// Stops the protocol's clock for the time since the last step.
    pub(crate) fn pause_clock(&mut self, elapsed: Duration, cx: &mut Context) {
        cx.paused_for += elapsed;
        self.paused_at = Some(cx.now);
    }

    /// Advances the protocol's clock by the part of a member's silence that it has missed, so that a failover takes its usual time.
    pub(crate) fn count_silence(&mut self, cx: &mut Context) {
        if let Some(paused_at) = self.paused_at.take() {
            let missed_time = cx.settings.config.election.saturating_sub(cx.now.since(paused_at));
            cx.paused_for = cx.paused_for.saturating_sub(missed_time);
        }
    }

    /// The responsive members, including this one.
    pub(crate) fn participants(&self, cx: &Context) -> ReplicaSet {
        self.responsive_members.intersection(cx.other_members()).with(cx.me())
    }

    pub(crate) fn has_quorum(&self, cx: &Context) -> bool {
        let config = &cx.settings.config;
        config.quorums.is_quorum(Phase::Accept, self.participants(cx).intersection(config.voters()))
    }

    /// Records a message that a sleeping member would not send. It may have been sent before the group fell asleep.
    pub(crate) fn record_message(&mut self, from: ReplicaId, cx: &Context) {
        match self.state {
            State::Starting => self.must_wake = true,
            State::Asleep { since } => self.must_wake |= cx.now.since(since) > cx.settings.config.election + cx.pause_allowance(),
            _ if !self.responsive_members.contains(from) => self.active_at = cx.now,
            _ => {}
        }
    }

    /// Records the replica's position. Any change ends a sleep or a proposal.
    pub(crate) fn record_position(&mut self, position: Option<IdlePosition>, now: Time) {
        if position.is_none() || position != self.position {
            (self.position, self.active_at) = (position, now);
            self.must_wake |= !self.is_awake();
        }
    }

    /// Whether this replica will propose to sleep, unless a request arrives. Work that starts now saves a later wake.
    pub(crate) fn is_about_to_propose(&self, cx: &Context) -> bool {
        cx.settings.sleep_after.is_some_and(|idle_time| self.is_idle_initiator(idle_time / 4, cx))
    }

    /// Proposes to sleep if that is due, abandons an overdue proposal, and repeats a wake. Call it once per heartbeat interval.
    pub(crate) fn run_timers(&mut self, caught_up_members: ReplicaSet, cx: &Context, out: &mut Output) {
        let (config, members) = (&cx.settings.config, self.participants(cx));
        send(self.sleeping_members.intersection(members), SleepMessage::Awake { is_response: false }, cx, out);
        if let State::Proposing { since, .. } = self.state {
            self.must_wake |= cx.now.since(since) > config.election / 2 + cx.pause_allowance();
        }

        let (Some(position), Some(mut idle_time)) = (&self.position, cx.settings.sleep_after) else { return };
        if !cx.settings.strategy.traits.has_leader && !config.voters().is_subset(members) {
            idle_time += config.election * TAKEOVER_ELECTIONS;
        }
        let is_due = self.is_idle_initiator(idle_time, cx);
        let is_settled = members.is_subset(caught_up_members.minus(self.sleeping_members)) && self.has_quorum(cx);

        if is_due && is_settled {
            send(members.without(cx.me()), SleepMessage::Propose { round: cx.now.0, position: position.clone(), members }, cx, out);
            self.state = State::Proposing { since: cx.now, awaited_members: members };
            self.handle_accept(cx.me(), cx.now.0, cx, out);
        }
    }

    /// Handles a member's message. The position must be current.
    pub(crate) fn handle_message(&mut self, from: ReplicaId, message: SleepMessage, cx: &Context, out: &mut Output) {
        let sender = ReplicaSet::one(from);
        match message {
            SleepMessage::Propose { round, position, members } if self.can_accept(&position, members, cx) => {
                self.fall_asleep(cx.now);
                send(sender, SleepMessage::Accept { round }, cx, out);
            }
            SleepMessage::Accept { round } => self.handle_accept(from, round, cx, out),
            SleepMessage::Propose { .. } | SleepMessage::Awake { .. } => {
                self.must_wake |= !self.is_awake();
                self.sleeping_members.remove(from);
                if message != (SleepMessage::Awake { is_response: true }) {
                    send(sender, SleepMessage::Awake { is_response: true }, cx, out);
                }
            }
        }
    }

    /// Restarts the protocol's clock, and wakes the other members.
    pub(crate) fn wake(&mut self, cx: &Context, out: &mut Output) {
        out.trace_notes.extend(self.is_asleep().then_some(("woke", None)));
        (self.state, self.active_at, self.awaits_wake) = (State::Awake, cx.now, false);
        if cx.settings.configuration.level >= SLEEP_LEVEL {
            self.sleeping_members = cx.other_members();
            send(self.participants(cx).without(cx.me()), SleepMessage::Awake { is_response: false }, cx, out);
        }
    }

    /// Whether this replica is the initiator of an awake group, and has been idle for this long.
    fn is_idle_initiator(&self, idle_time: Duration, cx: &Context) -> bool {
        let Some(position) = &self.position else { return false };
        let initiator = position.leader.or(self.participants(cx).intersection(cx.settings.config.voters()).iter().next());
        self.is_awake() && cx.lifecycle.is_voter() && initiator == Some(cx.me()) && cx.now.since(self.active_at) >= idle_time
    }

    fn can_accept(&self, proposed: &IdlePosition, members: ReplicaSet, cx: &Context) -> bool {
        let (Some(own), Some(idle_time)) = (&self.position, cx.settings.sleep_after) else { return false };
        // An observer knows no leader.
        let has_same_leader = own.leader == proposed.leader || !cx.lifecycle.is_voter();
        // The last decision arrived here later than at the initiator.
        let is_idle = cx.now.since(self.active_at) >= idle_time / 2 && !self.awaits_wake && !self.must_wake;
        own.frontier == proposed.frontier && has_same_leader && is_idle && members == self.participants(cx)
    }

    fn handle_accept(&mut self, from: ReplicaId, round: u64, cx: &Context, out: &mut Output) {
        let State::Proposing { since, awaited_members } = &mut self.state else { return };
        if since.0 == round {
            awaited_members.remove(from);
        }
        if awaited_members.is_empty() && !self.must_wake {
            out.trace_notes.push(("group fell asleep", None));
            self.fall_asleep(cx.now);
        }
    }

    fn fall_asleep(&mut self, now: Time) {
        (self.state, self.sleeping_members) = (State::Asleep { since: now }, ReplicaSet::EMPTY);
    }
}

fn send(to: ReplicaSet, message: SleepMessage, cx: &Context, out: &mut Output) {
    cx.send_body(to, true, Body::Sleep(message), out);
}
