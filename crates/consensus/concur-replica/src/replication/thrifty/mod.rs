//! `Thrifty` implements [`Fanout::Thrifty`] for every protocol: a request goes immediately only to the nearest quorum.
//!
//! A *request* is a message that the protocol solicits a quorum with, or a non-urgent message that it sends when a batch is submitted.
//!
//! | message | sent immediately to | the other voters |
//! | --- | --- | --- |
//! | a request | the nearest quorum, and the member whose clients wait | get it within a heartbeat interval |
//! | a request whose decision repeats the value | the same | get only the decision |
//! | a commit notice | the nearest quorum, and the members whose clients wait | get it within a heartbeat interval |
//! | any other message | all its receivers, after their delayed messages | |
//!
//! The messages that one step releases for one voter share an envelope, so a voter also answers many delayed requests with one envelope.
//! To the protocol, all this is a link that delays or loses messages. No safety argument depends on this module.
//!
//! **Widening.** If a proposal is overdue, or the connection to a selected voter breaks, all delayed and withheld messages are sent, and
//! every voter is probed. The replica then broadcasts until a voter that has not answered its probe counts as silent. That period doubles
//! if the need recurs, because a voter that is catching up answers probes but no proposals. The replica also broadcasts while the
//! responsive voters form no quorum, and below feature level [`THRIFTY_LEVEL`].

mod link;
mod round_trip;

use super::HeldMessage;
use crate::api::Output;
use crate::context::Context;
use bytes::Bytes;
use concur_base::{AnyInput, BatchId, CommitPath, Health, Phase, Pieces, ProposalRouting, ReplicaId, ReplicaSet, Ticket, Time, Value};
use concur_network::{Body, Envelope, Fanout, NearestQuorum, check_thrifty};
use link::{Link, Priority};
use round_trip::{RoundTripEstimator, TIMEOUT_MARGIN};
use std::collections::BTreeMap;
use std::time::Duration;

/// The feature level from which all members decode [`Body::Coalesced`].
const THRIFTY_LEVEL: u32 = 4;
/// The limit for doubling the period of a widening, in election timeouts.
const BROADCAST_ELECTIONS_MAX: u32 = 4;

/// The selected quorums, and the messages that other voters have not been sent yet. In a broadcast group it stays empty.
#[derive(Debug, Default)]
pub(crate) struct Thrifty {
    is_enabled: bool,
    links: BTreeMap<ReplicaId, Link>,
    quorums: BTreeMap<Phase, NearestQuorum>,
    /// The batch whose submission the protocol is handling.
    submitted_batch: Option<BatchId>,
    /// The undecided proposals that only a quorum was sent. The protocol's window limits their number.
    proposals: BTreeMap<BatchId, NarrowProposal>,
    /// Requests that were withheld, and leave in this step.
    released_requests: Vec<(ReplicaSet, Bytes)>,
    /// The members whose clients wait for the next commit notice.
    waiting_members: ReplicaSet,
    /// The length and the end of the last widening.
    broadcast_period: Duration,
    broadcast_until: Time,
}

/// A proposal that only a quorum was sent.
#[derive(Debug)]
struct NarrowProposal {
    overdue_at: Time,
    /// Its requests that the decision makes obsolete, each with the voters that were not sent it.
    withheld_requests: Vec<(ReplicaSet, Bytes)>,
}

/// The receivers that do not need a message immediately. By default there are none.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Route {
    delayed: ReplicaSet,
    deferrable: ReplicaSet,
    /// If set, the delayed receivers get the message only if this proposal becomes overdue.
    withheld_for: Option<BatchId>,
}

/// Routing.
impl Thrifty {
    /// Adopts the settings of the epoch in which the replica starts to vote.
    pub(super) fn begin_epoch(&mut self, cx: &Context) {
        let settings = &cx.settings;
        self.is_enabled = settings.fanout == Fanout::Thrifty
            && settings.configuration.level >= THRIFTY_LEVEL
            && check_thrifty(&settings.strategy, &settings.config.quorums).is_ok();
        self.links.retain(|&id, _| settings.config.others().contains(id));
        if self.is_enabled {
            for id in settings.config.others().iter() {
                self.links.entry(id).or_default();
            }
        }
    }

    /// Sends the queued messages, and keeps only the round trips. Call it before the replica adopts the next configuration.
    pub(crate) fn leave_epoch(&mut self, cx: &Context, out: &mut Output) {
        self.links.values_mut().for_each(Link::expedite);
        self.send_due_queues(cx, out);
        self.links.values_mut().for_each(Link::leave_epoch);
        *self = Self { links: std::mem::take(&mut self.links), ..Self::default() };
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Records the input that the protocol handles next.
    pub(super) fn record_input(&mut self, input: &AnyInput) {
        self.submitted_batch = None;
        match input {
            AnyInput::Submit(Value::Batch(batch)) => self.submitted_batch = Some(batch.id),
            AnyInput::Peer(id, Health::Down) => self.handle_peer_down(*id),
            // A leader's successor needs the whole log.
            AnyInput::Leave => self.links.values_mut().for_each(Link::expedite),
            _ => {}
        }
    }

    /// Routes a non-urgent message that the protocol addressed to explicit receivers.
    pub(crate) fn route_send(&mut self, to: ReplicaSet, message: &Bytes, cx: &Context) -> Route {
        let Some(protocol) = cx.lifecycle.protocol() else { return Route::default() };
        if to == ReplicaSet::one(cx.me()) {
            Route::default()
        } else if protocol.is_notice(message) {
            self.route_notice(to)
        } else if self.submitted_batch.is_some() {
            self.route_request(protocol.proposal_routing().phase, cx)
        } else {
            Route::default()
        }
    }

    /// Routes a message that needs the responses of a quorum for `phase`.
    pub(crate) fn route_request(&mut self, phase: Phase, cx: &Context) -> Route {
        self.links.values_mut().for_each(|link| link.probe_if_due(cx));
        let Some(quorum) = self.select_quorum(phase, cx).filter(|_| cx.now >= self.broadcast_until) else { return Route::default() };
        let routing = cx.lifecycle.protocol().map_or_else(ProposalRouting::default, |protocol| protocol.proposal_routing());
        let delayed = cx.settings.config.others().minus(quorum.voters).minus(routing.extra_receivers);
        let Some(id) = self.submitted_batch else { return Route { delayed, ..Route::default() } };
        let overdue_at = cx.now + proposal_timeout(quorum.round_trip, cx);
        self.proposals.entry(id).or_insert(NarrowProposal { overdue_at, withheld_requests: Vec::new() });
        Route { delayed: delayed.minus(waiting_voters(id, cx)), withheld_for: routing.decision_has_value.then_some(id), ..Route::default() }
    }

    fn route_notice(&mut self, to: ReplicaSet) -> Route {
        let idle_members = to.minus(self.waiting_members);
        self.waiting_members = self.waiting_members.minus(to);
        let delayed = self.quorums.get(&Phase::Accept).map_or(ReplicaSet::EMPTY, |quorum| idle_members.minus(quorum.voters));
        Route { delayed, deferrable: idle_members, withheld_for: None }
    }

    /// Updates the selection for a phase, and widens if a selected voter has fallen silent.
    fn select_quorum(&mut self, phase: Phase, cx: &Context) -> Option<NearestQuorum> {
        let current = self.quorums.remove(&phase);
        let round_trip_to = |id: ReplicaId| self.links.get(&id)?.round_trip.estimate_if_responsive(cx.now);
        let selected =
            NearestQuorum::select(&cx.settings.config.quorums, phase, cx.me(), current.map(|quorum| quorum.voters), round_trip_to);
        if let Some(current) = current.filter(|quorum| quorum.voters.without(cx.me()).iter().any(|id| round_trip_to(id).is_none())) {
            self.widen(current.round_trip, cx);
        }
        self.quorums.extend(selected.map(|quorum| (phase, quorum)));
        selected
    }

    /// Handles a decision: its withheld requests are obsolete, and the member whose clients wait must learn it immediately.
    pub(crate) fn handle_decision(&mut self, value: &Value, cx: &Context) {
        let Some(id) = value.id().filter(|_| self.is_enabled) else { return };
        self.proposals.remove(&id);
        // Without a leader, decisions are never delayed.
        if cx.settings.strategy.traits.has_leader {
            let waiting_members = if value.is_reconfig() { cx.settings.config.others() } else { waiting_voters(id, cx) };
            self.waiting_members = self.waiting_members.union(waiting_members);
            self.links.iter_mut().filter(|(id, _)| waiting_members.contains(**id)).for_each(|(_, link)| link.expedite());
        }
    }

    /// Handles a proposal that the protocol has abandoned.
    pub(crate) fn handle_refusal(&mut self, id: BatchId) {
        self.proposals.remove(&id);
    }
}

/// Failures of selected voters.
impl Thrifty {
    /// Excludes a voter until it answers a new probe.
    fn handle_peer_down(&mut self, id: ReplicaId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.round_trip = RoundTripEstimator::default();
        }
        if self.quorums.values().any(|quorum| quorum.voters.contains(id)) {
            self.quorums.retain(|_, quorum| !quorum.voters.contains(id));
            self.release_requests();
        }
    }

    fn widen_if_overdue(&mut self, cx: &Context, out: &mut Output) {
        if self.proposals.values().any(|proposal| proposal.overdue_at <= cx.now) {
            out.trace_notes.push(("thrifty proposal overdue", None));
            self.widen(self.quorums.values().map(|quorum| quorum.round_trip).max().unwrap_or_default(), cx);
        }
    }

    /// Broadcasts for as long as a voter at `round_trip` may take to answer a probe, or for twice the period that has just ended.
    fn widen(&mut self, round_trip: Duration, cx: &Context) {
        if cx.now >= self.broadcast_until {
            let doubled_period = (self.broadcast_period * 2).min(cx.settings.config.election * BROADCAST_ELECTIONS_MAX);
            let backoff = if cx.now < self.broadcast_until + doubled_period { doubled_period } else { Duration::ZERO };
            self.broadcast_period = backoff.max(round_trip * 2 + TIMEOUT_MARGIN);
            self.broadcast_until = cx.now + self.broadcast_period;
        }
        self.release_requests();
        self.links.values_mut().for_each(Link::probe_now);
    }

    /// Makes all delayed and withheld messages leave in this step.
    fn release_requests(&mut self) {
        self.released_requests.extend(std::mem::take(&mut self.proposals).into_values().flat_map(|proposal| proposal.withheld_requests));
        self.links.values_mut().for_each(Link::expedite);
    }
}

/// Sending and receiving.
impl Thrifty {
    /// Queues a message whose records are durable. An urgent message is sent in its own lane, after the queue.
    pub(super) fn send(&mut self, held_message: HeldMessage, cx: &Context, out: &mut Output) {
        let HeldMessage { to, message, is_urgent, route } = held_message;
        let message = message.into_bytes();
        let mut to = to.without(cx.me());
        let mut delayed = if cx.now < self.broadcast_until { ReplicaSet::EMPTY } else { route.delayed.intersection(to) };
        if let Some(id) = route.withheld_for {
            if let Some(proposal) = self.proposals.get_mut(&id) {
                proposal.withheld_requests.push((delayed, message.clone()));
                to = to.minus(delayed);
            }
            delayed = ReplicaSet::EMPTY;
        }
        for id in to.iter() {
            let link = self.links.entry(id).or_default();
            if is_urgent || !link.has_room_for(&message) {
                link.expedite();
                send_due_queue(id, link, &mut None, cx, out);
            }
            let priority = match (delayed.contains(id), route.deferrable.contains(id)) {
                (true, _) => Priority::Delayed,
                (false, true) => Priority::Deferrable,
                (false, false) => Priority::Immediate,
            };
            if !is_urgent {
                link.push(message.clone(), priority, cx);
            }
        }
        if is_urgent {
            cx.send_body(to, true, Body::Protocol(message), out);
        }
    }

    /// Handles the probe and the echo of an envelope. A replica answers probes whatever its own fan-out policy is.
    pub(crate) fn handle_probe_and_echo(&mut self, from: ReplicaId, probe: Option<u64>, echo: Option<u64>, cx: &Context) {
        if !cx.lifecycle.is_voter() || !cx.settings.config.others().contains(from) {
            return;
        }
        let link = self.links.entry(from).or_default();
        if let Some(probe) = probe {
            link.handle_probe(probe);
        }
        if let Some(echo) = echo {
            link.round_trip.handle_echo(echo, cx.now);
        }
    }

    /// Sends everything that is due. Call it once the protocol has handled all its inputs.
    pub(super) fn send_due(&mut self, persisted_ticket: Ticket, durable_ticket: Ticket, cx: &Context, out: &mut Output) {
        self.widen_if_overdue(cx, out);
        self.links.values_mut().for_each(|link| link.answer_probes(persisted_ticket, durable_ticket));
        for (to, message) in std::mem::take(&mut self.released_requests) {
            self.send(HeldMessage { to, message: message.into(), is_urgent: false, route: Route::default() }, cx, out);
        }
        self.send_due_queues(cx, out);
    }

    fn send_due_queues(&mut self, cx: &Context, out: &mut Output) {
        let mut last_encoded = None;
        for (&id, link) in &mut self.links {
            send_due_queue(id, link, &mut last_encoded, cx, out);
        }
    }

    /// Whether this replica is thrifty or has been probed. Otherwise nothing is ever due.
    pub(super) fn has_links(&self) -> bool {
        !self.links.is_empty()
    }

    /// The last ticket for which the echo of a probe waits.
    pub(super) fn awaited_ticket(&self) -> Option<Ticket> {
        self.links.values().filter_map(Link::awaited_ticket).max()
    }

    /// When a delayed message must leave, or a proposal becomes overdue.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.links.values().filter_map(Link::send_at).chain(self.proposals.values().map(|proposal| proposal.overdue_at)).min()
    }
}

/// Sends a link's queue if it is due. Voters that get the same body share the encoding in `last_encoded`.
fn send_due_queue(to: ReplicaId, link: &mut Link, last_encoded: &mut Option<(Envelope, Pieces)>, cx: &Context, out: &mut Output) {
    let Some((body, is_deferrable)) = link.take_due(cx.now) else { return };
    if cx.payload_recipients(ReplicaSet::one(to)).is_empty() {
        return;
    }
    let envelope = Envelope { group: cx.settings.config.group, epoch: cx.epoch(), body };
    let pieces = match last_encoded.take() {
        Some((last, pieces)) if last == envelope => pieces,
        _ => out.adapt_to_driver(envelope.encode_in_pieces()),
    };
    out.deferrable_sends.extend(is_deferrable.then_some(out.sends.len()));
    out.push_sends(ReplicaSet::one(to), false, pieces.clone());
    *last_encoded = Some((envelope, pieces));
}

/// The voters through which a batch's clients learn its decision. A non-voter may follow the feed of any voter.
fn waiting_voters(batch: BatchId, cx: &Context) -> ReplicaSet {
    let voters = cx.settings.config.voters();
    if voters.contains(batch.origin) { ReplicaSet::one(batch.origin) } else { voters }
}

/// The time after which an undecided proposal is overdue: one round trip more than the protocol needs if no voter fails.
fn proposal_timeout(round_trip: Duration, cx: &Context) -> Duration {
    let round_count = match cx.settings.strategy.traits.delay {
        CommitPath::Leader | CommitPath::Turns => 1,
        CommitPath::TwoRounds | CommitPath::Fast => 2,
    };
    round_trip * (round_count + 1) + TIMEOUT_MARGIN
}
